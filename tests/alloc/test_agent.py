"""The agent with a real broker and a manager in memory: whoever dies, and whenever, there is one job for each
record."""

import re
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from penstock.alloc import agent
from penstock.alloc.agent import connect_when_available, run_agent
from penstock.alloc.allocator import Allocator
from penstock.alloc.manager import ManagerFailed, ManagerTimedOut
from penstock.alloc.reasons import list_reasons
from penstock.alloc.records import Records
from penstock.client import Client
from penstock.common.errors import Closed, Conflict, InvalidArgument, NoQuorum
from penstock.protocol.access import ALLOCATORS
from penstock.testing import Broker
from penstock.testing.fixtures import broker as broker

MAX_NODES = 3


class Killed(BaseException):
    """The agent dies here."""


class FakeSlurm:
    """What `sbatch`, `squeue` and `scancel` do. `hook` is called before and after each of them."""

    def __init__(self) -> None:
        self.jobs: dict[str, list[str]] = {}  # by id: name, state, reason
        self.scripts: list[str] = []
        self.hook: Callable[[str], None] = lambda when: None
        self._ids = count(1)

    @property
    def alive(self) -> list[str]:
        """The names of the jobs that have not ended."""
        return [name for name, state, _ in self.jobs.values() if state in ("PENDING", "RUNNING")]

    def run(self, words: Sequence[str], stdin: str = "", timeout_s: float = 0.0) -> str:
        self.hook(f"before {words[0]}")
        answer = getattr(self, words[0])(words, stdin)
        self.hook(f"after {words[0]}")
        return str(answer)

    def sbatch(self, words: Sequence[str], script: str) -> str:
        (name,) = re.findall(r"^#SBATCH --job-name=(\S+)$", script, re.MULTILINE)
        self.scripts.append(script)
        self.jobs[id := str(next(self._ids))] = [name, "PENDING", "Priority"]
        return f"{id};cluster\n"

    def squeue(self, words: Sequence[str], stdin: str) -> str:
        return "".join(f"{id}|{name}|{state}|{why}|N/A\n" for id, (name, state, why) in self.jobs.items())

    def scancel(self, words: Sequence[str], stdin: str) -> str:
        for id in words[1:]:
            self.jobs[id][1] = "CANCELLED"
        return ""


@pytest.fixture
def slurm(monkeypatch: pytest.MonkeyPatch) -> FakeSlurm:
    slurm = FakeSlurm()
    monkeypatch.setattr(agent, "run_program", slurm.run)
    monkeypatch.setattr(agent, "check_program", lambda name: None)
    return slurm


@pytest.fixture
def client(broker: Broker, slurm: FakeSlurm, tmp_path: Path) -> Client:
    """There are jobs for more nodes than the allocator may have."""
    client = broker.connect()
    for queue in ("a", "b", "c", "d"):
        client.create_queue(queue)
        client.submit_many(queue, [{}] * 100)
    settings = Allocator(
        manager="slurm",
        queues=("a", "b", "c", "d"),
        time_ms=3_600_000,
        cpus=4,
        max_nodes=MAX_NODES,
        folder=str(tmp_path),
    )
    Records(client).add("sim", settings)
    return client


def turn(client: Client) -> None:
    run_agent(client, ["tcp://head:7470"], ALLOCATORS, 5.0, True, threading.Event())


def pass_time(monkeypatch: pytest.MonkeyPatch, ms: int) -> None:
    real = agent._now_ms()
    monkeypatch.setattr(agent, "_now_ms", lambda: real + ms)


def check(client: Client, slurm: FakeSlurm) -> None:
    """There is one job for each record, and not more than allowed."""
    tags = [each.tag for each in Records(client).get("sim").allocations if each.is_alive]
    assert sorted(slurm.alive) == sorted(f"penstock-{tag}" for tag in tags)
    assert len(set(slurm.alive)) == len(slurm.alive) <= MAX_NODES


@pytest.mark.slow
def test_the_agent_submits_as_many_as_it_may(client: Client, slurm: FakeSlurm) -> None:
    for expected in (1, MAX_NODES, MAX_NODES):
        turn(client)
        check(client, slurm)
        assert len(slurm.alive) == expected
    assert "penstock pool start --ranks 4 --name sim/" in slurm.scripts[0]
    assert "export PENSTOCK_ENDPOINT=tcp://head:7470\n" in slurm.scripts[0]


def test_a_wrong_row_stops_its_own_allocator_only(client: Client, slurm: FakeSlurm) -> None:
    records = Records(client)
    other = records.get("sim").settings.to_row() | {"manager": "lsf"}
    for name, value in {"bad": {"queue": 1}, "a b": {}, "number": 5, "other": other}.items():
        records.table.put(f"allocators/{name}", value)
    turn(client)
    assert len(slurm.alive) == 1
    faults = records.agent(agent._now_ms())[0]["faults"]
    assert sorted(faults) == ["a b", "bad", "number", "other"]
    assert f"table {ALLOCATORS} does not hold valid allocator settings" in faults["bad"]


def test_options_that_are_refused_today_can_still_be_removed(client: Client, slurm: FakeSlurm) -> None:
    records = Records(client)
    settings = replace(records.get("sim").settings, options=("--clusters=other",))
    records.add("sim", settings, replace=True)
    turn(client)
    assert slurm.alive == []
    assert "SLURM_CLUSTERS" in records.agent(agent._now_ms())[0]["faults"]["sim"]
    records.add("sim", replace(settings, state="removed"), replace=True)
    turn(client)
    assert records.names() == []


@pytest.mark.slow
def test_an_allocation_that_no_list_has_counts_as_long_as_nobody_says_that_it_has_ended(
    client: Client, slurm: FakeSlurm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slurm, "squeue", lambda words, stdin: "")  # not even for its id
    for minutes in range(0, 50, 5):
        with monkeypatch.context() as patch:
            pass_time(patch, minutes * 60_000)
            turn(client)
            found = Records(client).get("sim")
            why = list_reasons(found, Records(client).observe(found, agent._now_ms()), {}, True)
    assert len(slurm.jobs) <= MAX_NODES
    (text, *_) = [each.text for each in why if each.code == "not_listed"]
    assert re.match(r"slurm has not listed sim/\w+ for \d+ min, but does not say that its job \d has ended", text), text


@pytest.mark.long
@pytest.mark.slow
def test_an_agent_that_dies_at_any_moment_leaves_nothing_behind_that_the_next_one_does_not_find(
    client: Client, slurm: FakeSlurm, monkeypatch: pytest.MonkeyPatch
) -> None:
    transaction = Records._transaction
    for step in range(30):
        steps = iter(range(step, -1, -1))

        def die(when: str, steps=steps) -> None:  # type: ignore[no-untyped-def]
            if next(steps, 1) == 0:
                raise Killed

        def dying(self: Records, lock: agent.Lock, die=die) -> object:  # type: ignore[no-untyped-def]
            die("before a write")
            return transaction(self, lock)

        slurm.hook = die
        with monkeypatch.context() as patch:
            patch.setattr(Records, "_transaction", dying)
            try:
                turn(client)
                turn(client)
            except Killed:
                pass
            else:
                break
        slurm.hook = lambda when: None
        assert len(set(slurm.alive)) == len(slurm.alive) <= MAX_NODES
        with monkeypatch.context() as patch:
            pass_time(patch, 400_000)  # a submission that has not arrived by now never will
            turn(client)
            turn(client)
            check(client, slurm)
            assert len(slurm.alive) == MAX_NODES
            for each in slurm.jobs.values():
                each[1] = "PREEMPTED"
    assert step > 10


def test_an_allocation_that_could_not_even_write_its_output_names_the_folder(
    client: Client, slurm: FakeSlurm, tmp_path: Path
) -> None:
    turn(client)
    slurm.jobs["1"][1] = "FAILED"
    turn(client)
    (ended,) = Records(client).get("sim").allocations
    assert (ended.reason, f"nothing was written to {tmp_path}/" in ended.note) == ("failed_start", True)


@pytest.mark.slow
def test_an_agent_that_has_lost_its_lock_changes_nothing(client: Client, slurm: FakeSlurm) -> None:
    turn(client)
    records = Records(client)
    with records.table.lock("agent") as lock:
        late = agent.Agent(client, [], records, lock)
        slurm.hook = lambda when: lock.release()  # it stood still for too long, in the first request to the manager
        with pytest.raises(Conflict):
            late.turn()
    slurm.hook = lambda when: None
    assert len(slurm.alive) == 1
    turn(client)
    check(client, slurm)


def test_a_manager_that_does_not_answer_changes_nothing(client: Client, slurm: FakeSlurm) -> None:
    turn(client)

    def fail(when: str) -> None:
        if when == "before squeue":
            raise ManagerFailed("squeue failed: no route to host")

    slurm.hook = fail
    turn(client)
    check(client, slurm)
    assert len(slurm.alive) == 1
    assert Records(client).agent(0)[0]["faults"] == {"sim": "squeue failed: no route to host"}


@pytest.mark.slow
@pytest.mark.parametrize("arrives", [True, False])
def test_a_submission_without_an_answer_is_found_in_the_next_listing(
    client: Client, slurm: FakeSlurm, arrives: bool
) -> None:
    def hang(when: str) -> None:
        if when == ("after sbatch" if arrives else "before sbatch"):
            raise ManagerTimedOut("sbatch did not answer")

    slurm.hook = hang
    turn(client)
    slurm.hook = lambda when: None
    turn(client)
    assert len(slurm.alive) == (MAX_NODES if arrives else 0), "it may still arrive"


def test_an_agent_waits_for_its_broker(caplog: pytest.LogCaptureFixture) -> None:
    answers = iter([Closed("no broker answers"), NoQuorum("no primary"), None])
    client, stopping = object(), threading.Event()

    def connect() -> Any:
        if error := next(answers):
            raise error
        return client

    with caplog.at_level("INFO", "penstock"):
        assert connect_when_available(connect, stopping) is client
    assert [record.getMessage() for record in caplog.records] == ["waiting: no broker answers", "waiting: no primary"]
    stopping.set()
    assert connect_when_available(connect, stopping) is None


def test_an_allocation_that_is_refused_leaves_no_token(
    client: Client, slurm: FakeSlurm, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens: set[str] = set()

    def add_token(client: Client, endpoints: object, settings: object, tag: str) -> dict[str, str]:
        tokens.add(tag)
        return {"PENSTOCK_TOKEN": "..."}

    def refuse(when: str) -> None:
        if when == "before sbatch":
            assert tokens
            raise ManagerFailed("sbatch failed: no such account")

    monkeypatch.setattr(agent, "make_connection_variables", add_token)
    monkeypatch.setattr(agent, "withdraw_token", lambda client, tag: tokens.remove(tag))
    slurm.hook = refuse
    turn(client)
    assert not tokens
    assert [each.reason for each in Records(client).get("sim").allocations] == ["refused"]


@pytest.mark.parametrize("name", ["jobs", "allocator", "allocatorsx", "lab.allocators", ""])
def test_a_table_that_managers_may_change_holds_no_allocators(client: Client, name: str) -> None:
    with pytest.raises(InvalidArgument, match="role manager could change it") as caught:
        Records(client, name)
    assert "allocators.gpu" in caught.value.hint
    assert Records(client, "allocators.gpu").names() == []


@pytest.mark.slow
def test_a_resumed_allocator_forgets_its_failures_and_turns_without_news_write_nothing(
    client: Client, slurm: FakeSlurm
) -> None:
    def refuse(when: str) -> None:
        if when == "before sbatch":
            raise ManagerFailed("sbatch failed: no such account")

    records = Records(client)
    slurm.hook = refuse
    turn(client)
    turn(client)
    assert records.get("sim").learned.failures == 1
    settings = replace(records.get("sim").settings, resumed_ms=1)
    records.add("sim", settings, replace=True)
    assert records.get("sim").learned.failures == 0
    slurm.hook = lambda when: None
    for _ in range(3):
        turn(client)
    before = [*records.table.scan("allocations/"), *records.table.scan("learned/")]
    turn(client)
    assert [*records.table.scan("allocations/"), *records.table.scan("learned/")] == before
    client.delete("a")
    turn(client)  # a queue less is no obstacle
