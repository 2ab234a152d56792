"""The first steps of a new user: a pool that is still starting, `--ranks auto`, and mistakes in files."""

import asyncio
import io
import sys
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest

from penstock.broker import config_file
from penstock.broker.storage.data_folder import FolderLock
from penstock.cli.commands import alloc, daemon, pools, status
from penstock.cli.files import records
from penstock.cli.main import SECTIONS, cli
from penstock.client.connection.steps import Steps
from penstock.client.jobs.submit import with_starting_pool
from penstock.client.login import starting_pools
from penstock.client.messages.in_order import split_bodies
from penstock.common.errors import InvalidArgument, NotFound, TooLarge
from penstock.common.text.decoding import PART_BYTES, byte_lines, read_bytes
from penstock.compute.loading import import_watch
from penstock.compute.process import resources


def test_a_missing_queue_is_awaited_only_while_a_pool_starts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    connection: Any = SimpleNamespace(_endpoints=[f"ipc://{tmp_path}/socket"])
    errors = [NotFound("there is no queue or topic 'squares'")]

    def submit() -> Steps[int]:
        yield from ()
        if errors:
            raise errors[0]
        return 9

    with pytest.raises(NotFound):
        next(with_starting_pool(connection, submit))
    with starting_pools.announce_pool(connection._endpoints), monkeypatch.context() as patch:
        assert not starting_pools.is_pool_starting(connection._endpoints)  # A pool never waits for itself.
        patch.setattr(starting_pools, "_announcements", [])
        assert not starting_pools.is_pool_starting([f"ipc://{tmp_path}/other"])
        with pytest.raises(NotFound):
            next(with_starting_pool(connection, submit, timeout=0))
        steps = with_starting_pool(connection, submit)
        next(steps)
    next(steps)  # The queue may have been created just after the last refusal.
    errors.clear()
    with pytest.raises(StopIteration, match="9"):
        next(steps)


@pytest.mark.parametrize("command", [daemon.up, pools.pool.commands["start"]])
def test_ranks_auto_uses_all_cores(command: click.Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "cores_of", lambda: 12)
    (option,) = (each for each in command.params if each.name == "ranks")
    assert (option.default, option.type.convert("auto", None, None), option.type.convert("3", None, None)) == (2, 12, 3)
    assert "2 of 12 cores" in daemon._describe_unused_cores(2)[0]
    assert daemon._describe_unused_cores(6) == []


def test_the_overview_names_the_pools() -> None:
    client: Any = SimpleNamespace(pools=lambda: [SimpleNamespace(busy=1, ranks=4, queues=("squares",))])
    client._connection = SimpleNamespace(session=SimpleNamespace(is_node_old=False))
    overview = status._summarize_status(client, {"role": "primary", "storage": {}, "counters": {"commits": 1}})
    assert overview["pools"] == "1, with 1 of 4 ranks busy, for squares"
    assert "counters" not in overview


def test_a_wait_without_a_client_is_no_missing_guard(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.client.connection.base_connection.has_connections", lambda: False)
    caller, places = test_the_overview_names_the_pools.__code__, []

    async def load_data() -> None:
        places.append(import_watch._find_waiting_line(sys._getframe(), caller))

    asyncio.run(load_data())
    future: Future[None] = Future()
    future.add_done_callback(lambda _: places.append(import_watch._find_waiting_line(sys._getframe(), caller)))
    future.set_result(None)
    assert places == [None, None]


def test_git_ignores_only_the_default_data_directory(tmp_path: Path) -> None:
    for name in ("penstock-data", "other"):
        FolderLock(tmp_path / name).close()
    assert [*tmp_path.glob("*/.gitignore")] == [tmp_path / "penstock-data/.gitignore"]
    assert not (tmp_path / "penstock-data/.gitignore").stat().st_mode & 0o077  # The next start would warn of it.


def test_a_tilde_is_the_home_directory_unless_it_holds_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    text = '[node]\ndata = "~/data"\n[security]\nkey_file = "~/key"'
    config = config_file.parse(text, "daemon.toml")
    assert (config.node.data, config.security.key_file) == (f"{tmp_path}/home/data", f"{tmp_path}/home/key")
    (tmp_path / "~/data/log").mkdir(parents=True)
    assert config_file.parse(text, "daemon.toml").node.data == f"{tmp_path}/~/data"
    assert "already holds data" in caplog.text


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("folder = 2026", "2026 for the key folder"),
        ("max_nodes = 2.5", "2.5 for the key max_nodes"),
        ("queue = " + "[" * 5000, "nested too deeply"),
        ("queue" + ".a" * 100 + " = 1", "nested too deeply"),
    ],
    ids=["folder", "fraction", "lists", "tables"],
)
def test_a_mistake_in_an_allocator_file_is_named(text: str, cause: str, tmp_path: Path) -> None:
    (tmp_path / "sim.toml").write_text(text)
    with pytest.raises(InvalidArgument, match=cause):
        alloc.add.make_context("add", ["sim", "--from", str(tmp_path / "sim.toml")])


def test_a_deeply_nested_configuration_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="nested too deeply"):
        config_file.parse("a = " + "[" * 5000, "daemon.toml")


def test_an_export_with_a_null_body_is_refused() -> None:
    with pytest.raises(InvalidArgument, match='line 2: "text"'):
        next(records._until_end(iter(['{"message": "q/0", "text": null}'])))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_long_line_is_refused_before_it_is_read(encoding: str) -> None:
    fits = "x" * (PART_BYTES + 5)
    file = io.BytesIO(f"a\n{fits}\r\n{fits * 20}".encode(encoding))
    batches: Iterator[list[bytes]] = split_bodies(byte_lines(file, size_max=len(fits)), 10)
    assert next(batches) == [b"a", fits.encode()]
    with pytest.raises(TooLarge, match="line 3"):
        next(batches)
    assert file.tell() < 8 * PART_BYTES


def test_a_large_or_endless_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "body").write_bytes(b"12345")
    assert read_bytes(tmp_path / "body", 5) == b"12345"
    for path in (tmp_path / "body", Path("/dev/zero")):
        with pytest.raises(TooLarge):
            read_bytes(path, 4)


def test_cr_line_endings_get_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    assert [*byte_lines(io.BytesIO(b"a\r\nb\r\n"))] == [b"a", b"b"]
    assert not caplog.text
    assert [*byte_lines(io.BytesIO(b"a\rb\r"))] == [b"a\rb"]
    assert "CR line endings" in caplog.text


def test_the_table_of_commands_has_the_first_sentence_of_each_help():
    listed = {name: text for commands in SECTIONS.values() for name, (_, text) in commands.items()}
    assert listed == {name: command.get_short_help_str(200) for name, command in cli.commands.items()}
