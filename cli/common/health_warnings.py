"""The warnings of `penstock health --all` about things that still work, but need attention.

An "offer" (`PoolOffer`) is the broker's entry for one pool. Its `runs` are the (queue, task) pairs that the pool
serves, and `info.code` identifies the version of the code that the pool has loaded.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import combinations
from typing import TYPE_CHECKING, Final

from ...client.alerts import name_node
from ...common.errors import NotFound, PenstockError
from ...common.units import age_text, moment_text
from ...protocol.headers import pool_option

if TYPE_CHECKING:
    from ...client import Client
    from ...client.types.cluster_info import ClusterInfo
    from ...client.types.info import PoolOffer
    from .options import Options

EXPIRY_WARNING_MS: Final = 14 * 86_400_000


def find_warnings(client: Client) -> Iterator[str]:
    """Yield all warnings. Unlike problems, they do not change the result of the health check."""
    from ...client.connection.operations import list_pool_offers  # Imported late to keep startup fast.

    offers = client._run(list_pool_offers())
    for check in (_check_code, _check_tokens, _check_waits):
        yield from check(client, offers)

    for pool in client.status().get("failing_pools", ()):
        text = (
            f"the pool of {pool['tasks']} on {pool['host']} keeps failing to start: {pool['why']} (see that host's log)"
        )
        # The reason comes from the pool, so keep control characters away from the terminal.
        yield "".join(char if char.isprintable() else " " for char in text)


def find_slow_disks(options: Options, cluster: ClusterInfo) -> Iterator[str]:
    """Yield a warning for each answering node whose disk is slow or could not be checked. This needs no primary."""
    with options.connect(read_only=True) as client:
        first_status = client.status()

    for member in filter(cluster.answers, cluster.members):
        status = first_status
        disk = f"the disk of node {name_node(member)}"
        # `first_status` is from whichever node answered first. Ask each other node directly.
        if member.node != first_status["node"] and member.endpoint:
            try:
                with replace(options, endpoint=(member.endpoint,)).connect(read_only=True) as client:
                    status = client.status()
            except PenstockError as error:
                # `status` then stays the other node's, so the test below skips this member.
                yield f"{disk} was not checked: {error.message}"
        # Check that the status is this member's. Through a tunnel, a node's address may lead to another broker.
        if (status["cluster"], status["node"]) == (first_status["cluster"], member.node) and "slow_disk_ms" in status:
            yield (
                f"{disk} is slow, and commits took up to {status['slow_disk_ms']} ms in the last minute: "
                f"move {status['data']} to a disk that the jobs do not use, and raise election_timeout if the primary "
                "keeps changing"
            )


def _check_code(client: Client, offers: Sequence[PoolOffer]) -> Iterator[str]:
    for queue in sorted({queue for offer in offers for queue, _ in offer.runs}):
        yield from _compare_code(client, queue, offers)


def _check_waits(client: Client, offers: Sequence[PoolOffer]) -> Iterator[str]:
    """Yield a warning for each job that has failed on a pool's host, and whose last attempt waits for another host."""
    for offer in offers:
        for queue, offset, hosts, remaining_ms in offer.waits:
            job = f"the job {queue}/{offset}"
            command = f"job explain {queue}/{offset}"
            if offset is None:  # The user may not read all jobs of this queue.
                job = f"a job of {queue}"
                command = "pool list"
            yield (
                f"{job} has failed on {offer.info.host}, and its last attempt waits up to "
                f"{age_text(remaining_ms / 1000)} for a free rank on {' or '.join(hosts)} (penstock {command})"
            )


def _check_tokens(client: Client, offers: Sequence[PoolOffer]) -> Iterator[str]:
    """Yield a warning for each pool whose token expires within EXPIRY_WARNING_MS."""
    from ...alloc.script import job_name

    for offer in offers:
        # `offer.token` is the pair (name, expiry time in ms) if the token expires. Skip the pools that an allocator has
        # started in a Slurm or PBS job, because their token lasts as long as that job and is not replaced. Such a pool
        # is named ALLOCATOR/TAG, and its token is named after the job.
        is_allocated = (
            offer.token and offer.token[0] == job_name(offer.info.name.rpartition("/")[2]) and "/" in offer.info.name
        )
        if offer.token and offer.token[1] < time.time() * 1000 + EXPIRY_WARNING_MS and not is_allocated:
            yield (
                f"the token {offer.token[0]!r} of the pool {offer.info.name} on {offer.info.host} expires at "
                f"{moment_text(offer.token[1])}, and the pool then stops: restart it with a new token"
            )


def _compare_code(client: Client, queue: str, offers: Sequence[PoolOffer]) -> Iterator[str]:
    """Yield a warning for each two code versions that run the same task of `queue` with different modules.

    Two versions count as the same if all modules that both have loaded are identical.
    """
    from ...client.connection.operations import fetch_pool_code
    from ...client.jobs.comparing import parse_digests

    # Group the pools by code version. Built-in tasks, which have a pool option, are ignored.
    tasks_by_code = dict[str, set[str]]()
    hosts_by_code = dict[str, set[str]]()
    for offer in offers:
        if queue_tasks := {task for name, task in offer.runs if name == queue and not pool_option(task)}:
            tasks_by_code.setdefault(offer.info.code, set()).update(queue_tasks)
            hosts_by_code.setdefault(offer.info.code, set()).add(offer.info.host)

    # If there are several versions, fetch the digest of each module of each version.
    digests_by_code = dict[str, dict[str, str]]()
    if len(tasks_by_code) > 1:
        for code in tasks_by_code:
            with suppress(NotFound):  # The queue has just been deleted.
                digests_by_code[code] = parse_digests(client._run(fetch_pool_code(queue, code))["modules"])

    # Compare the versions in pairs. A version whose digests are unknown counts as different.
    for first_code, second_code in combinations(sorted(tasks_by_code), 2):
        first_digests = digests_by_code.get(first_code)
        second_digests = digests_by_code.get(second_code)
        is_same = (
            first_digests
            and second_digests
            and all(second_digests.get(name, digest) == digest for name, digest in first_digests.items())
        )
        if (shared_tasks := tasks_by_code[first_code] & tasks_by_code[second_code]) and not is_same:
            locations = " and on ".join(
                f"{', '.join(sorted(hosts_by_code[code]))} (code {code})" for code in (first_code, second_code)
            )
            yield (
                f"the pools on {locations} run different code for the task {min(shared_tasks)} of {queue}, so "
                "results may differ: copy the same files to all hosts, and restart their pools"
            )
