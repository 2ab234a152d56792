"""What the two models are asked about jobs; see test_model_property.py, whose machine has these rules, too."""

from collections import Counter
from typing import Any

from kit.naive import LEASED
from kit.naive_jobs import NaiveJobs
from kit.random_steps import StepMachine, always, integers, one_of, step
from penstock.broker.state.job_status import Jobs
from penstock.peers import commands as cmd
from penstock.protocol.wire import pack_payload

picks = integers(0, 1 << 16)
EACH = 10


class JobRules(StepMachine):
    """The machine that has these brings `model`, `naive`, `both`, `session`, `name`, `lease`, `holder` and `sweep`."""

    naive: NaiveJobs
    model: Any
    entries: list[Any]
    both: Any
    session: Any
    name: Any
    lease: Any
    holder: Any
    sweep: Any

    @step(who=picks, at=picks, place=picks, other=one_of(False, True), lines=integers(0, 2))
    def tell(self, who: int, at: int, place: int, other: bool, lines: int) -> None:
        lease = self.lease(at, False)
        held = self.naive.held(lease) or [0]
        offset, session = held[place % len(held)], self.holder(lease, who, other and place % 4 == 0)
        if lines:
            some = [f"{len(self.entries)}"] * lines
            payload = pack_payload([line.encode() for line in some])
            command: Any = cmd.LogLines(lease, offset)
            self.both(session, command, lambda: self.naive.tell(session, lease, offset, None, some), payload)
        else:
            progress = None if place % 3 else 0.5
            command = cmd.Progress(lease, offset, progress, "")
            self.both(session, command, lambda: self.naive.tell(session, lease, offset, progress, []))

    @step(who=picks, at=picks, place=picks, count=integers(1, 4), output=picks, some=integers(1, 2))
    def complete_with(self, who: int, at: int, place: int, count: int, output: int, some: int) -> None:
        self.sweep()
        lease = self.lease(at, False)
        held = self.naive.held(lease) or [0]
        first = held[place % len(held)]
        end = first + 1
        while end in held and end < first + count:
            end += 1
        session, ranges = self.holder(lease, who, False), ((first, end - first),)
        name = self.name(output, output % 8 == 0)
        command = cmd.Complete(lease, ranges, ((name, some, some * EACH, None),), end - first + some, 0)
        payload = pack_payload([b"%d" % at for at in range(end - first + some)])
        expected = lambda: self.naive.complete_with(session, lease, ranges, (name, some, EACH))  # noqa: E731
        self.both(session, command, expected, payload)

    @step(who=picks, at=picks, first=picks, count=integers(1, 5), verb=one_of("cancel", "retry", "retry"))
    def of_a_range(self, who: int, at: int, first: int, count: int, verb: str) -> None:
        self.sweep()
        name = self.name(at, at % 8 == 0)
        queue = self.naive.queues.get(name)
        first = first % (queue.next + 1) if queue is not None else first
        if verb == "cancel":
            command: Any = cmd.Cancel(name, first, count)
            answer, wanted = self.both(self.session(who), command, lambda: self.naive.cancel_range(name, first, count))
            assert wanted is None or answer.body["cancelled"] == wanted
        elif not name.endswith(".dead"):
            count += 1
            command = cmd.Retry(name, first, count)
            answer, wanted = self.both(self.session(who), command, lambda: self.naive.retry_range(name, first, count))
            assert wanted is None or answer.body["count"] == wanted

    @step(who=picks, at=picks, to=picks, verb=one_of("move", "retry", "retry"))
    def hand_over(self, who: int, at: int, to: int, verb: str) -> None:
        self.sweep()
        name, other = self.name(at, at % 8 == 0), self.name(to, to % 8 == 0)
        if verb == "move":
            answer, wanted = self.both(
                self.session(who), cmd.Move(name, other, 1), lambda: self.naive.move(name, other)
            )
            assert wanted is None or answer.body["moved"] == wanted
        else:
            name = name.removesuffix(".dead")
            answer, wanted = self.both(self.session(who), cmd.RetryDead(name, 1), lambda: self.naive.retry_dead(name))
            assert wanted is None or answer.body["count"] == wanted

    @step(who=picks, at=picks)
    def call(self, who: int, at: int) -> None:
        self.sweep()
        name = self.name(at, at % 8 == 0)
        append, session = cmd.AppendMessages(name, 1, EACH, True, None, None), self.session(who)
        expected = lambda: self.naive.call(name, EACH, self.naive.names[session])  # noqa: E731
        answer, first = self.both(session, cmd.Call(tuple(append)), expected, pack_payload([b"0"]))
        assert first is None or answer.body["offset"] == first

    @step(who=picks, at=picks, offset=picks, count=one_of(1, 1, 1, 3), ended=one_of(True, True, True, False))
    def forget_jobs(self, who: int, at: int, offset: int, count: int, ended: bool) -> None:
        name = self.name(at, at % 8 == 0)
        queue = self.naive.queues.get(name)
        if queue is not None:
            known = sorted({outcome[1] for outcome in queue.outcomes})
            offset = known[offset % len(known)] if known and ended else offset % (queue.next + 2)
        expected = lambda: self.naive.forget_jobs(name, offset, count)  # noqa: E731
        answer, wanted = self.both(self.session(who), cmd.ForgetJobs(name, offset, count), expected)
        assert wanted is None or answer.body["forgotten"] == wanted

    @always
    def what_was_told_of_jobs_in_hand_is_there(self) -> None:
        for (name, offset), (progress, lines) in self.naive.reports.items():
            queue = self.naive.queues[name]
            if queue.groups[""][offset].state == LEASED:
                note = self.model.state.queues[name].job_records.at(offset)
                assert note is not None
                assert list(note.lines) == lines
                assert (note.progress is None) == (not progress)

    @always
    def the_counts_are_those_of_the_jobs(self) -> None:
        state, is_due = self.model.state, len(self.entries) % 10 == 0  # it looks at all jobs
        for queue in [queue for queue in state.queues.values() if is_due and queue.kind == "queue"]:
            jobs, found = Jobs(state, queue, state.stamp_ms), Counter[str]()
            for offset in range(queue.next):
                if not queue.groups[""].has_ended(offset) or queue.outcomes.at(offset) is not None:
                    info = jobs.describe(offset)
                    found["retried" if "retried_as" in info else info["status"]] += 1
            assert +Counter(jobs.counts()) == found, queue.name
