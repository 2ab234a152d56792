"""The options that `up` has in every application: the number of broker nodes and the data directory."""

import inspect
import os
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any

import click

import penstock

NODES = "Of the broker, for new data. With 3, it survives the loss of one."
DATA = "A directory. What people do stays there, and the next `up` goes on with it."
OWN = ".gitignore"  # This file is written to the data directory, so that the data is not committed by accident.


def up_options(nodes: int) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that adds `--nodes`, `--data` and `--temporary` to an `up` command.

    `nodes` is the default number of nodes. The command receives the arguments `nodes` and `folder` to pass to `Local`.
    `folder` is None if the data should not be kept.
    """

    def decorate(up: Callable[..., None]) -> Callable[..., None]:
        beside = Path(os.path.relpath(Path(inspect.getfile(up)).with_name("data")))

        @click.option("--nodes", type=click.IntRange(min=1), help=f"{NODES}  [default: {nodes}]")
        @click.option(
            "--data",
            type=click.Path(file_okay=False, path_type=Path),
            help=f"{DATA}  [default: {beside}]",
        )
        @click.option("--temporary", is_flag=True, help="For a trial: keep nothing.")
        @wraps(up)
        def command(*, nodes: int | None, data: Path | None, temporary: bool, **others: Any) -> None:
            if temporary and data is not None:
                raise click.UsageError("--temporary keeps nothing, and --data says where to keep it: give one of them")
            folder = None if temporary else data or beside
            if folder is not None:
                _prepare(folder, nodes)
            try:
                up(nodes=nodes or default, folder=folder, **others)
            except penstock.PenstockError as error:
                raise click.ClickException(str(error)) from error

        return command

    default = nodes
    return decorate


def _prepare(folder: Path, nodes: int | None) -> None:
    """Create the data directory if it does not exist. Raises ClickException if the directory cannot be used."""
    try:
        present = {each.name for each in folder.iterdir()} - {OWN} if folder.exists() else set()
        had = sum(name.startswith("node-") for name in present)
        if present and not had:
            raise click.ClickException(f"{folder} has other files, such as {min(present)}: give --data a new directory")
        if had and nodes not in (None, had):
            raise click.ClickException(f"the data in {folder} have {had} nodes, and keep them: leave out --nodes")
        if not present:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            (folder / OWN).write_text("*\n")
    except OSError as error:
        raise click.ClickException(
            f"no data can be kept in {folder} ({error.strerror}): give --data a directory"
        ) from error
