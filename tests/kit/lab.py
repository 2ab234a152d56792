"""Pools on several hosts, with a node whose clock is turned by hand. Each host has a name of one letter."""

from collections import Counter
from itertools import count
from typing import NamedTuple

from kit.world import Client, World
from penstock.protocol import wire
from penstock.protocol.bundles import pool_client_name
from penstock.protocol.version import VERSION

REPORT_MS = 2_000


class Job(NamedTuple):
    """A job that runs for `took_ms`, except on the hosts in `bad`, where it fails at once."""

    took_ms: int
    bad: str = ""
    task: str = "fit"
    key: str = ""


class Lab:
    """`done` has the offsets of the completed jobs in order, and `failures` counts the failed attempts by host."""

    def __init__(self, hosts="abc", ranks=2, step_ms=50, world=None, key=None, **options):
        self.world, self._ranks, self._step_ms, self._key = world or World(), ranks, step_ms, key
        self.jobs, self.done, self.dead, self.failures = [], [], 0, Counter()
        self.user, self._pids = Client(self.world, "user", key=key), count(1)
        assert self.user.do("create", name="q", kind="queue", options=options).ok
        self.pools, self._running, self._pulls, self._report_ms = {}, {}, {}, 0
        for host in hosts:
            self.start(host)
        self._step()

    def start(self, host):
        name = pool_client_name("p", host, next(self._pids), self.format_code(host), False)
        self.pools[host], self._running[host] = Client(self.world, name, key=self._key), []
        self._pulls.pop(host, None)

    def format_code(self, host):
        """Return the version of the code that the pool of this host runs."""
        return "0" * 10

    def lose(self, host):
        self.world.node.blocking.waiting.remove_routes([self.pools.pop(host).route])

    def restart(self, clean=False):
        """Restart the node. The pools pull again before they report."""
        self.world.restart(clean)
        self.pools = {host: Client(self.world, it.route.decode(), it.session) for host, it in self.pools.items()}
        self.user, self._pulls = Client(self.world, "user", self.user.session), {}
        self._report_ms = self.world.now_ms + REPORT_MS

    def add(self, jobs, user=None, **properties):
        headers = [{"penstock-task": it.task} | ({"penstock-key": it.key} if it.key else {}) for it in jobs]
        self.jobs += jobs
        payload = wire.pack_payload([b"\x80"] * len(jobs), headers)
        assert (user or self.user).do("append", payload, queue="q", count=len(jobs), **properties).ok

    def run(self, jobs=(), left=0, until=None):
        """Add jobs, and return the time until only `left` jobs are unfinished, or until `until` returns true."""
        if jobs:
            self.add([*jobs])
        for steps in range(5_000):
            if until() if until else len(self.done) + self.dead + left >= len(self.jobs):
                return steps * self._step_ms
            self._step()
        raise AssertionError("the jobs do not end")

    def wait(self, for_ms):
        until_ms = self.world.now_ms + for_ms
        self.run(until=lambda: self.world.now_ms >= until_ms)

    def is_running(self, host):
        return bool(self._running[host])

    def list(self, field):
        """Return this field of each listed pool that has it, by host."""
        return {it["host"]: it[field] for it in self.user.do("pools").ok["items"] if field in it}

    def explain(self, offset):
        return "; ".join(it["text"] for it in self.user.do("job_explain", queue="q", offset=offset).ok["reasons"])

    def report(self, host, queues=("q",), name="p"):
        busy, about = len(self._running[host]), dict.fromkeys(("done", "failed", "started_ms", "pid"), 1)
        about |= {"busy": busy, "in_hand": busy, "ranks": self._ranks, "phase": "ready", "tasks": ""}
        self.pools[host].ask("pool_report", queues=queues, host=host, name=name, release=VERSION, **about)

    def _step(self):
        if self.world.now_ms >= self._report_ms:
            self._report_ms = self.world.now_ms + REPORT_MS
            self.user.do("ping")
            for host in self.pools:
                self.report(host)
        for host, pool in self.pools.items():
            self._settle(host, pool)
            if host not in self._pulls and (free := self._ranks - len(self._running[host])):
                self._pulls[host] = pool.ask("pull", queue="q", messages=free, wait_ms=10_000, lease_ms=36_000_000)
            for reply in pool.heard():
                self.dead += reply.ok.get("dead", 0)
                if reply.sequence == self._pulls.get(host):
                    del self._pulls[host]
                    for offset in reply.offsets:
                        took_ms = 0 if host in self.jobs[offset].bad else self.jobs[offset].took_ms
                        self._running[host].append((self.world.now_ms + took_ms, reply.ok["lease"], offset))
        self.world.advance(self._step_ms)

    def _settle(self, host, pool):
        for run in [it for it in self._running[host] if it[0] <= self.world.now_ms]:
            self._running[host].remove(run)
            _, lease, offset = run
            op, args, payload = "complete", {"lease": lease, "ranges": [[offset, 1]]}, wire.pack_payload([b"\x01"])
            if host in self.jobs[offset].bad:
                op, args, payload = "nack", args | {"reason": "no file"}, None
                self.failures[host] += 1
            else:
                self.done.append(offset)
            self.world.turn([(pool.route, wire.request(op, pool.number(op), args, payload))])
