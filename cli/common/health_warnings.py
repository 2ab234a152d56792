"""The warnings of `penstock health --all` about things that still work, but need attention."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import combinations
from typing import TYPE_CHECKING, Final

from ...client.alerts import name_node
from ...common.errors import InvalidArgument, NotFound, PenstockError
from ...common.units import age_text, moment_text
from ...protocol.headers import pool_option

if TYPE_CHECKING:
    from ...client import Client
    from ...client.types.cluster_info import ClusterInfo
    from ...client.types.info import PoolOffer
    from .options import Options

SOON_MS: Final = 14 * 86_400_000


def find_warnings(client: Client) -> Iterator[str]:
    """Yield all warnings. Unlike problems, they do not change the result of the health check."""
    from ...client.connection.operations import pool_offers  # Imported late to keep startup fast.

    offers = client._run(pool_offers())
    for check in (_check_code, _check_tokens, _check_waits, _check_exposure):
        yield from check(client, offers)
    for it in client.status().get("failing_pools", ()):
        text = f"the pool of {it['tasks']} on {it['host']} keeps failing to start: {it['why']} (see that host's log)"
        yield "".join(char if char.isprintable() else " " for char in text)


def find_slow_disks(options: Options, cluster: ClusterInfo) -> Iterator[str]:
    """Ask each living node about its disk, and yield the warnings. This needs no primary."""
    with options.connect(read_only=True) as client:
        first = client.status()
    for member in filter(cluster.answers, cluster.members):
        status = first
        disk = f"the disk of node {name_node(member)}"
        if member.node != first["node"] and member.endpoint:
            try:
                with replace(options, endpoint=(member.endpoint,)).connect(read_only=True) as client:
                    status = client.status()
            except PenstockError as error:
                yield f"{disk} was not checked: {error.message}"
        # Through a tunnel, a node's address may lead to another broker.
        if (status["cluster"], status["node"]) == (first["cluster"], member.node) and "slow_disk_ms" in status:
            yield (
                f"{disk} is slow, and commits took up to {status['slow_disk_ms']} ms in the last minute: "
                f"move {status['data']} to a disk that the jobs do not use, and raise election_timeout if the primary "
                "keeps changing"
            )


def _check_code(client: Client, offers: Sequence[PoolOffer]) -> Iterator[str]:
    for queue in sorted({queue for it in offers for queue, _ in it.runs}):
        yield from _compare_code(client, queue, offers)


def _check_waits(client: Client, offers: Sequence[PoolOffer]) -> Iterator[str]:
    for it in offers:
        for queue, offset, hosts, left_ms in it.waits:
            job = f"the job {queue}/{offset}"
            command = f"job explain {queue}/{offset}"
            if offset is None:  # The user may not read all jobs of this queue.
                job = f"a job of {queue}"
                command = "pool list"
            yield (
                f"{job} has failed on {it.info.host}, and its last attempt waits up to {age_text(left_ms / 1000)} "
                f"for a free rank on {' or '.join(hosts)} (penstock {command})"
            )


def _check_exposure(client: Client, offers: Sequence[PoolOffer]) -> Iterator[str]:
    from .exposure import warn_of_exposure

    if client._connection.credentials is not None:
        for it in offers:
            queues = {queue for queue, task in it.runs if pool_option(task)}
            if queues and it.info.user is None and not it.confines:
                yield from warn_of_exposure(client, f"the pool {it.info.name} on {it.info.host}", queues)


def _check_tokens(client: Client, offers: Sequence[PoolOffer]) -> Iterator[str]:
    from ...alloc.script import job_name

    for it in offers:
        # The token of an allocation lasts as long as the allocation, and is not meant to be renewed.
        is_allocated = it.token and it.token[0] == job_name(it.info.name.rpartition("/")[2]) and "/" in it.info.name
        if it.token and it.token[1] < time.time() * 1000 + SOON_MS and not is_allocated:
            yield (
                f"the token {it.token[0]!r} of the pool {it.info.name} on {it.info.host} expires at "
                f"{moment_text(it.token[1])}, and the pool then stops: restart it with a new token"
            )


def _compare_code(client: Client, queue: str, offers: Sequence[PoolOffer]) -> Iterator[str]:
    """Warn if two pools have a task in common, and different versions of a module that both have loaded."""
    from ...client.code.comparing import parse_digests
    from ...client.connection.operations import pool_code

    tasks = dict[str, set[str]]()
    hosts = dict[str, set[str]]()
    for it in offers:
        if own := {task for name, task in it.runs if name == queue and not pool_option(task)}:
            tasks.setdefault(it.info.code, set()).update(own)
            hosts.setdefault(it.info.code, set()).add(it.info.host)
    modules = dict[str, dict[str, str]]()
    if len(tasks) > 1:
        for code in tasks:
            with suppress(InvalidArgument, NotFound):  # The broker is too old, or the queue has just been deleted.
                modules[code] = parse_digests(client._run(pool_code(queue, code))["modules"])
    for one, other in combinations(sorted(tasks), 2):
        ours = modules.get(one)
        theirs = modules.get(other)
        is_same = ours and theirs and all(theirs.get(name, digest) == digest for name, digest in ours.items())
        if (shared := tasks[one] & tasks[other]) and not is_same:
            where = " and on ".join(f"{', '.join(sorted(hosts[code]))} (code {code})" for code in (one, other))
            yield (
                f"the pools on {where} run different code for the task {min(shared)} of {queue}, so results may "
                "differ: copy the same files to all hosts, and restart their pools"
            )
