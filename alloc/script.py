"""Builds the batch script of an allocation."""

import shlex
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from ..common.units import duration_text
from .allocation import Allocation
from .allocator import Allocator
from .manager import PREFIX, Manager


def job_name(tag: str) -> str:
    return PREFIX + tag


def output_of(allocator: Allocator, tag: str) -> str:
    """Return the path of an allocation's output file."""
    return str(Path(allocator.folder, f"{job_name(tag)}.out"))


def script_of(
    name: str, allocator: Allocator, allocation: Allocation, manager: Manager, variables: Mapping[str, str]
) -> str:
    """Return the batch script for an allocation of the allocator `name`. `variables` tell the pools how to connect.

    The script exits at the first failing command. So a mistake in `setup` wastes an allocation, but does not fail the
    jobs that it would have run.
    """
    # `ranks` is a shell expression. Without a setting, it uses the variable with the node's number of CPUs.
    ranks = str(allocator.node_ranks or f'"${manager.CPUS}"')
    # With the layout "world", a single pool spans all nodes.
    if allocator.is_world:
        ranks = f"$(({allocator.node_ranks or manager.CPUS} * {allocator.nodes}))"
    options = ["--name", f"{name}/{allocation.tag}", *_pool_options(allocator, allocation)]
    lines = [
        "#!/bin/bash",
        *manager.header(allocator, job_name(allocation.tag), allocation.output),
        "set -e",
        f"cd {shlex.quote(allocator.folder)}",
        *allocator.setup.splitlines(),
        f'export PATH="$PATH":{shlex.quote(str(Path(sys.executable).parent))}',
        *(f"export {variable}={shlex.quote(value)}" for variable, value in variables.items()),
        f"export PENSTOCK_ENDS={manager.end_time_expression(allocator)}",
        " ".join(["exec", *manager.launcher(allocator), "\\"]),
        f"    penstock pool start --ranks {ranks} {shlex.join(options)}",
    ]
    return "\n".join([*lines, ""])


def _pool_options(allocator: Allocator, allocation: Allocation) -> Sequence[str]:
    argv = [argument for queue in allocator.queues for argument in ("--queue", queue)]
    argv += ["--tasks", allocator.tasks] if allocator.tasks else []
    argv += ["--hosts", "auto"] if allocator.is_world else []
    argv += [] if allocation.is_lasting else ["--idle", duration_text(allocator.idle_ms)]
    return [*argv, "--save", duration_text(allocator.save_ms), *shlex.split(allocator.pool)]
