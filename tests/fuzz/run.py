"""`make drill-fuzz`: hostile clients send FRAMES messages to a real broker, and an honest client gives its verdict.
First at a broker without users, then at one with users: clients without a key, and a user without any right, who also
wants the keys of others.

The seed decides what is sent. In which order the broker receives the messages of different clients is up to the system,
so a failure also prints the latest requests.
"""

import argparse
import contextlib
import multiprocessing
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random
from typing import TypeVar

import click
from kit.waiting import wait_until

from penstock.cli.bench.cases import rss_anon_bytes
from penstock.cli.local.private_daemon import PrivateDaemon

from . import honest
from .actors import Actor
from .worlds import WORLDS

WAIT_MAX_S = 1.0
MEMORY_MAX_BYTES = 100_000_000  # more than at the beginning, at the end
SETTLE_S = 60.0
START_S = 60.0
LOOK_S = 0.005
STORY = 20


T = TypeVar("T")


class Fault(Exception):
    """The broker did what it must not do."""


@dataclass(frozen=True)
class Result:
    """`grown_bytes`: at the end; `peak_bytes`: at most. Both: more than at the beginning."""

    frames: int
    seconds: float
    verdict: honest.Verdict
    grown_bytes: int
    peak_bytes: int


def fuzz(frames: int, seed: int, name: str, stall_s: float = 0.0) -> Result:
    """Attack the broker of one of the `WORLDS`. Raises Fault with the latest requests if it dies, owes a reply, tells
    too much, needs too much memory, or harms the honest client. `stall_s`: how long a busy machine may hold up that
    client, beyond the limit of the world."""
    context = multiprocessing.get_context("spawn")
    here, there = context.Pipe()
    with WORLDS[name]() as world:
        daemon = world.daemon
        process = context.Process(target=honest.live, args=(daemon.endpoint, there, world.token), daemon=True)
        process.start()
        try:
            if not here.poll(START_S) or here.recv() != "ready":
                raise Fault("the honest client could not begin")
            before_bytes, started_s = rss_anon_bytes(daemon.pid), time.monotonic()
            with _peak_of(daemon) as peak:
                sent = _attack(daemon, frames // world.cost, world.make_actors(Random(seed)))
            seconds = time.monotonic() - started_s
            here.send("stop")
            if not here.poll(SETTLE_S):
                raise Fault("the honest client is not served any more")
            verdict = here.recv()
            if verdict.wrong:
                raise Fault(f"the honest client: {verdict.wrong}")
            if verdict.connect_s > world.connect_max_s + stall_s:
                raise Fault(f"the honest client needed {verdict.connect_s:.2f} s to connect")
            if max(peak) - before_bytes > world.peak_max_bytes:
                raise Fault(f"the broker needed {(max(peak) - before_bytes) / 1e6:.0f} MB for its attackers")
            wait_until(
                lambda: rss_anon_bytes(daemon.pid) - before_bytes < MEMORY_MAX_BYTES, "memory is given back", SETTLE_S
            )
            grown_bytes = rss_anon_bytes(daemon.pid) - before_bytes
            return Result(sent, seconds, verdict, grown_bytes, max(peak) - before_bytes)
        finally:
            process.kill()
            process.join()


@contextlib.contextmanager
def _peak_of(daemon: PrivateDaemon) -> Iterator[list[int]]:
    """The memory of the broker at many moments until the end of the `with`."""
    seen, ended = [rss_anon_bytes(daemon.pid)], threading.Event()

    def look() -> None:
        while not ended.wait(LOOK_S) and daemon.running:
            seen.append(rss_anon_bytes(daemon.pid))

    thread = threading.Thread(target=look, daemon=True)
    thread.start()
    try:
        yield seen
    finally:
        ended.set()
        thread.join()


def _attack(daemon: PrivateDaemon, frames: int, actors: list[Actor]) -> int:
    sent = 0
    try:
        while sent < frames:
            for actor in actors:
                sent += _ask(daemon, actor, actor.attack)
            for actor in actors:
                _ask(daemon, actor, actor.settle)
    finally:
        for actor in actors:
            actor.close()
    return sent


def _ask[T](daemon: PrivateDaemon, actor: Actor, act: Callable[[], T]) -> T:
    """Let a client attack or settle. Raises Fault with its latest requests if that fails or the broker dies."""
    try:
        result = act()
        assert daemon.running, "the broker died"
    except (AssertionError, OSError) as fault:
        latest = "\n  ".join(actor.sent[-STORY:])
        state = "the broker lives" if daemon.running else f"the end of its log:\n{daemon.log.read_text()[-3000:]}"
        raise Fault(f"{type(actor).__name__}: {fault}; {state}\nits latest requests:\n  {latest}") from fault
    return result


def main() -> int:
    parser = argparse.ArgumentParser(prog="make drill-fuzz", description=__doc__)
    parser.add_argument("--frames", type=int, default=300_000)
    parser.add_argument("--seed", type=int, default=0)
    asked = parser.parse_args()
    slow = False
    for name in WORLDS:
        try:
            result = fuzz(asked.frames, asked.seed, name)
        except Fault as fault:
            click.echo(f"{name}: {fault}\n\nagain: make drill-fuzz FRAMES={asked.frames} SEED={asked.seed}")
            return 1
        verdict = result.verdict
        click.echo(
            f"clients {name}: {result.frames} attacks in {result.seconds:.0f} s; the broker lives, and its memory grew "
            f"by {result.grown_bytes / 1e6:.0f} MB, meanwhile by {result.peak_bytes / 1e6:.0f} MB; an honest client "
            f"was served {verdict.rounds} times, connected within {verdict.connect_s:.2f} s and waited at most "
            f"{verdict.worst_s:.2f} s (limit {WAIT_MAX_S:g} s)"
        )
        slow = slow or verdict.worst_s > WAIT_MAX_S
    return int(slow)


if __name__ == "__main__":
    sys.exit(main())
