"""What producers and submitters ask of a broker that answers by the book."""

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import penstock
from penstock.client.jobs.spec import JobSpec
from penstock.common.errors import AlreadyExists, to_body
from penstock.protocol import values, wire
from penstock.testing import Broker

FROM_PYTHON = {"penstock.from": "python"}

Answer = tuple[str, dict[str, Any], bytes | None]

LIMIT_S = 20.0


def plain(value: Any) -> Any:
    """Tuples, which is what the broker reads, as lists."""
    return [plain(item) for item in value] if isinstance(value, list | tuple) else value


class Queue:
    """Numbers what is appended to it, refuses ids that are taken, ends every job at once."""

    def __init__(self) -> None:
        self.next = 0
        self.ids: dict[str, int] = {}
        self.appends: list[tuple[dict[str, Any], list[bytes], list[Any] | None]] = []
        self.hidden: set[str] = set()  # ids of jobs that belong to somebody else
        self.asked: list[tuple[str, dict[str, Any]]] = []
        self.ends = ("done", "done")  # how jobs with even and with odd numbers end
        self.gate = threading.Event()
        self.gate.set()

    def __call__(self, request: wire.Request) -> Answer | None:
        args = {name: plain(value) for name, value in request.args.items()}
        if request.op == "append":
            return self._append(args, *wire.unpack_payload(request.payload or b""))
        if request.op != "ping":
            self.asked.append((request.op, args))
        match request.op:
            case "job_status":
                jobs = [{"offset": offset, "status": "dead" if offset % 2 else "done"} for offset in args["offsets"]]
                return "ok", {"jobs": jobs}, None
            case "job_codes":
                return "ok", {"codes": [], "next": args["offset"] + args["count"]}, None
            case "job_ranges":
                first, count = args["offset"], args["count"]
                kinds = [(offset, 1, self.ends[offset % 2], True) for offset in range(first, first + count)]
                return "ok", {"ranges": kinds, "next": first + count}, None
            case "job_find":
                return "ok", {"offsets": [self.ids.get(id) for id in args["ids"]]}, None
            case "job_result":
                result = values.pack(args["offset"] * 10)
                return "ok", {"status": "done", "reason": ""}, wire.pack_payload([result])
            case "outcomes":
                rows = [[first, count, "done", ""] for first, count in args["jobs"]]
                bodies = [
                    values.pack(offset * 10) for first, count, *_ in rows for offset in range(first, first + count)
                ]
                return "ok", {"next": 99, "outcomes": rows}, wire.pack_payload(bodies)
            case "job_cancel":
                return "ok", {"cancelled": args["count"]}, None
            case "job_retry_plan":
                return "ok", {"runs": [], "forgotten": None}, None
            case "job_retry":
                return "ok", {"offset": 1000, "count": 2, "retried": [[args["offset"], 2, 1000]]}, None
            case "job_keep":
                return "ok", {"array": 1}, None
            case "ping":
                return "ok", {"applied": 50}, None
            case _:
                return "ok", {}, None

    def _append(self, args: dict[str, Any], bodies: list[bytes], headers: list[Any] | None) -> Answer:
        self.gate.wait(20)
        plain_headers = [{k: plain(v) for k, v in (header or {}).items()} for header in headers] if headers else None
        self.appends.append((args, bodies, plain_headers))
        for id in args.get("ids", ()):
            if id in self.hidden:
                error = AlreadyExists(f"the id {id!r} is taken")
                return error.code, to_body(error), None
            if id in self.ids:
                error = AlreadyExists(f"the id {id!r} is taken", job=f"{args['queue']}/{self.ids[id]}")
                return error.code, to_body(error), None
        first, self.next = self.next, self.next + len(bodies)
        self.ids |= {id: first + i for i, id in enumerate(args.get("ids", ()))}
        return "ok", {"offset": first, "count": len(bodies), "index": 40 + len(self.appends)}, None

    @property
    def batches(self) -> list[tuple[dict[str, Any], list[bytes]]]:
        """What was appended: what is said of each batch beside queue and count, and its bodies."""
        hidden = ("queue", "count")
        return [({k: v for k, v in args.items() if k not in hidden}, bodies) for args, bodies, _ in self.appends]


@pytest.fixture
def book(fake: Any) -> Queue:
    fake.handle = Queue()
    return fake.handle


@pytest.fixture
def client(fake: Any, book: Queue) -> Iterator[penstock.Client]:
    with penstock.connect(fake.endpoint, retry_for=20) as client:
        yield client


# -- producers ---------------------------------------------------------------------------------------------------------


def test_messages_with_equal_properties_share_a_batch(client: penstock.Client, book: Queue) -> None:
    book.gate.clear()
    with client.producer("work") as producer:
        producer.send(b"first")  # under way, so that the others gather
        for body in (b"a", b"b"):
            producer.send(body)
        for body in (b"c", b"d"):
            producer.send(body, priority=5)
        last = producer.send(b"e")
        book.gate.set()
        assert last.wait() == 5
    assert book.batches == [
        ({}, [b"first"]),
        ({}, [b"a", b"b"]),
        ({"priority": 5}, [b"c", b"d"]),
        ({}, [b"e"]),
    ]


def test_messages_that_differ_in_their_delay_share_a_batch(client: penstock.Client, book: Queue) -> None:
    book.gate.clear()
    with client.producer("work") as producer:
        producer.send(b"first")
        for delay in (1, 2, 3):
            producer.send(b"x", delay=delay, ttl="1h")
        for _ in range(2):
            producer.send(b"y", delay=7)
        producer.send(b"z", due=1_900_000_000)
        book.gate.set()
    assert [properties for properties, _ in book.batches[1:]] == [
        {"ttl_ms": 3_600_000, "delay_ms": [1000, 2000, 3000]},
        {"delay_ms": 7000},
        {"due_ms": 1_900_000_000_000},
    ]


def test_a_message_with_an_id_travels_alone_since_a_taken_id_refuses_its_batch(
    client: penstock.Client, book: Queue
) -> None:
    book.ids["b"] = 77
    book.gate.clear()
    with client.producer("work") as producer:
        receipts = [producer.send(b"first"), producer.send(b"a")]
        taken = producer.send(b"b", id="b")
        receipts += [producer.send(b"c", id="c"), producer.send(b"d")]
        book.gate.set()
        with pytest.raises(AlreadyExists) as refusal:
            taken.wait()
        assert [receipt.wait() for receipt in receipts] == [0, 1, 2, 3]
    assert refusal.value.job == "work/77"
    assert [properties for properties, _ in book.batches] == [{}, {}, {"ids": ["b"]}, {"ids": ["c"]}, {}]


def test_the_ids_of_parents_are_also_in_a_header(client: penstock.Client, book: Queue) -> None:
    with client.producer("work") as producer:
        producer.send(b"a", headers={"k": 1}, after=["work/0-9", "work/10"])
        producer.send_many([b"b", b"c"], key="x", after="work/3")
    (first, _, first_headers), (second, _, second_headers) = book.appends
    assert (first["after"], second["after"]) == ([["work", 0, 11]], [["work", 3, 1]])
    assert first_headers == [{"k": 1, "penstock-after": [["work", 0, 11]]}]
    assert second_headers == [{"penstock-key": "x", "penstock-after": [["work", 3, 1]]}] * 2


def test_send_many_has_an_id_and_a_delay_for_each(client: penstock.Client, book: Queue) -> None:
    with client.producer("work") as producer:
        producer.send_many([b"a", b"b"], ids=["x", "y"], delays=[0, "1m"], priority=2)
    assert book.batches == [({"priority": 2, "ids": ["x", "y"], "delay_ms": [0, 60_000]}, [b"a", b"b"])]


def test_a_wrong_property_is_refused_before_anything_is_sent(client: penstock.Client, book: Queue) -> None:
    with client.producer("work") as producer:
        with pytest.raises(penstock.InvalidArgument, match="priority is 11"):
            producer.send(b"a", priority=11)
        with pytest.raises(penstock.InvalidArgument, match="2 ids for 1"):
            producer.send_many([b"a"], ids=["x", "y"])
    assert book.appends == []


# -- jobs --------------------------------------------------------------------------------------------------------------


def test_a_job_carries_its_options(client: penstock.Client, book: Queue) -> None:
    job = client.submit(
        "work", {"x": 1}, task="t", priority=3, delay="5s", id="a", key="k", headers={"h": 1}, time_limit="1m",
        max_failures=2,
    )  # fmt: skip
    ((args, bodies, headers),) = book.appends
    assert job.id == "work/0"
    properties = {"priority": 3, "delay_ms": 5000, "ids": ["a"], "max_failures": 2}
    assert args == {"queue": "work", "count": 1, "jobs": True, **properties}
    assert bodies == [values.pack({"x": 1})]
    assert headers == [
        {"h": 1, "penstock-key": "k", "penstock-task": "t", "penstock-time-limit-ms": 60_000, **FROM_PYTHON}
    ]


def test_a_plain_job_carries_nothing_but_that_it_is_one_from_python(client: penstock.Client, book: Queue) -> None:
    client.submit("work", 1, delay=None, after=None)
    assert book.appends == [({"queue": "work", "count": 1, "jobs": True}, [values.pack(1)], [FROM_PYTHON])]


def test_an_id_that_is_taken_is_an_error_or_gives_the_other_job(client: penstock.Client, book: Queue) -> None:
    first = client.submit("work", 1, id="a")
    with pytest.raises(AlreadyExists) as refusal:
        client.submit("work", 2, id="a")
    assert refusal.value.job == first.id
    assert client.submit("work", 2, id="a", if_exists="return").id == first.id


def test_of_many_ids_those_that_are_taken_give_the_other_jobs(client: penstock.Client, book: Queue) -> None:
    client.submit_many("work", [1, 2], ids=["a", "b"])
    jobs = client.submit_many("work", [3, 4, 5], ids=["c", "a", "d"], if_exists="return")
    assert [job.id for job in jobs] == ["work/2", "work/0", "work/3"]


@pytest.mark.parametrize(("in_flight_max", "stored"), [(0, 0), (8, 1)])
def test_the_first_refusal_stops_further_batches_and_is_raised(
    client: penstock.Client, book: Queue, monkeypatch: pytest.MonkeyPatch, in_flight_max: int, stored: int
) -> None:
    monkeypatch.setattr("penstock.client.jobs.submit.SUBMIT_MAX", 1)
    monkeypatch.setattr("penstock.client.jobs.submit.IN_FLIGHT_MAX", in_flight_max)
    monkeypatch.setattr("penstock.client.jobs.submit._may_have_size_limit", lambda queue: iter(()))
    book.ids = {"a": 100, "b": 101}
    with pytest.raises(AlreadyExists) as refusal:
        client.submit_many("work", [1, 2, 3], ids=["a", "b", "c"])
    assert (refusal.value.job, refusal.value.stored) == ("work/100", stored)


def test_an_id_of_somebody_else_is_an_error_also_if_others_give_their_jobs(
    client: penstock.Client, book: Queue
) -> None:
    client.submit("work", 1, id="a")
    book.hidden.add("b")
    for ids in (["b"], ["a", "b"]):
        with pytest.raises(AlreadyExists) as refusal:
            client.submit_many("work", ids, ids=ids, if_exists="return")
        assert refusal.value.job is None


@pytest.mark.slow
def test_thousands_of_submitted_jobs_come_back_with_few_requests(client: penstock.Client, book: Queue) -> None:
    ids = [str(number) for number in range(7_000)]
    first = client.submit_many("work", range(5_500), ids=ids[:5_500])
    requests = len(book.appends)
    again = client.submit_many("work", range(7_000), ids=ids, if_exists="return")
    assert [job.id for job in again][:5_500] == [job.id for job in first]
    assert len(again) == book.next == 7_000
    assert len(book.appends) - requests <= 4


@pytest.mark.slow
def test_a_long_array_is_cut_and_its_lists_with_it(client: penstock.Client, book: Queue) -> None:
    count = 12_000
    jobs = client.submit_many("work", range(count), ids=[str(n) for n in range(count)], delays=list(range(count)))
    assert (jobs.id, jobs.first, jobs.count, len(jobs)) == ("work/0-11999", 0, count, count)
    assert [args["count"] for args, _, _ in book.appends] == [5000, 5000, 2000]
    last = book.appends[-1][0]
    assert (last["ids"][0], last["delay_ms"][-1]) == ("10000", 11_999_000)


@pytest.mark.slow
def test_jobs_that_are_read_from_a_file_need_not_all_be_in_memory(client: penstock.Client, book: Queue) -> None:
    count, ahead = 150_000, 0

    class Stored:
        def __len__(self) -> int:
            return count

        def __iter__(self) -> Iterator[bytes]:
            nonlocal ahead
            for number in range(count):
                ahead = max(ahead, number - book.next)
                yield values.pack(number)

    jobs = client._run(client._submit_packed(JobSpec("work", None, {}), Stored()))
    assert (jobs.id, book.next) == (f"work/0-{count - 1}", count)
    assert 0 < ahead <= 100_000  # some batches are under way


def test_a_gather_job_waits_for_the_whole_array(client: penstock.Client, book: Queue) -> None:
    jobs = client.submit_many("work", [1, 2, 3], gather=("sums", {"by": "n"}))
    args, bodies, headers = book.appends[-1]
    assert jobs.gather is not None
    assert jobs.gather.queue == "sums"
    assert (args["queue"], args["after"]) == ("sums", [["work", 0, 3]])
    assert bodies == [values.pack({"by": "n"})]
    assert headers == [{"penstock-after": [["work", 0, 3]], **FROM_PYTHON}]


def test_a_gather_task_is_checked_before_the_array_is_sent(client: penstock.Client, book: Queue) -> None:
    @penstock.task(queue="sums")
    def total(by: str) -> None: ...

    with pytest.raises(penstock.InvalidArgument, match="by is 3"):
        client.submit_many("work", [1, 2], gather=(total, {"by": 3}))
    assert book.appends == []
    assert client.submit_many("work", [1, 2], gather=(total, {"by": "n"})).gather is not None


def test_no_jobs_are_an_array_too(client: penstock.Client, book: Queue) -> None:
    jobs = client.submit_many("work", [], gather=("sums", 0))
    assert (jobs.id, list(jobs), jobs.wait(), jobs.results()) == ("", [], {}, [])
    assert "after" not in book.appends[0][0]


# -- arrays ------------------------------------------------------------------------------------------------------------


def test_an_array_is_a_sequence_of_jobs_that_remember(client: penstock.Client, book: Queue) -> None:
    jobs = client.job_array("work/0-1,7,3")
    assert [job.offset for job in jobs] == [0, 1, 7, 3]
    assert (jobs[2].id, jobs[-1].id, [job.id for job in jobs[1:3]]) == ("work/7", "work/3", ["work/1", "work/7"])
    assert jobs[0] is next(iter(jobs))
    assert jobs.id == "work/0-1,7,3"
    assert len(jobs + jobs) == 8
    with pytest.raises(IndexError):
        jobs[4]


def test_results_come_in_the_order_of_submission(client: penstock.Client, book: Queue) -> None:
    jobs = client.submit_many("work", range(200))
    assert jobs.results(timeout=20) == [10 * n for n in range(200)]
    assert jobs.wait() == {"done": 200}
    assert [op for op, _ in book.asked].count("outcomes") == 1  # not one question for each


def test_an_array_of_another_process_is_read_in_the_same_way(client: penstock.Client, book: Queue) -> None:
    outcomes = client.job_array("work/0-299").outcomes(timeout=20)
    assert [outcome.value for outcome in outcomes] == [10 * n for n in range(300)]
    assert {op for op, _ in book.asked} == {"job_ranges", "outcomes"}


def test_jobs_of_an_array_know_their_outcome_when_somebody_has_waited_for_it(
    client: penstock.Client, book: Queue, fake: Any
) -> None:
    jobs = client.submit_many("work", range(3))
    first = jobs[0]
    assert first.outcome is None
    assert jobs.wait() == {"done": 3}
    assert [job.outcome.value for job in jobs] == [0, 10, 20]
    assert first.outcome.status == "done"
    assert client.job("work/0").outcome is None

    async def asynchronously() -> None:
        async with penstock.connect_async(fake.endpoint, retry_for=20) as connected:
            jobs = connected.job_array("work/0-2")
            await jobs.wait()
            assert [job.outcome.value for job in jobs] == [0, 10, 20]

    asyncio.run(asynchronously())


def test_an_array_counts_cancels_and_retries_by_ranges(client: penstock.Client, book: Queue) -> None:
    book.ends = "done", "dead"
    jobs = client.job_array("work/0-4,10-12")
    assert jobs.statuses() == {"done": 5, "dead": 3}
    assert jobs.cancel() == 8
    assert jobs.retry().id == "work/1000-1001,1000-1001"
    ranges = [(args["offset"], args["count"]) for op, args in book.asked if op in ("job_cancel", "job_retry")]
    assert ranges == [(0, 5), (10, 3), (1, 3), (11, 1)]  # only dead ones are retried


def test_a_task_is_submitted_before_its_pool_has_made_the_queue(broker: Broker) -> None:
    """And so is any job with `create`. A name alone may be a typing error, and creates nothing."""
    with broker.connect() as client:

        @penstock.task(queue="squares", max_failures=2)
        def square(x: float) -> float:
            return x * x

        assert square.submit(client, x=3).id == "squares/0"
        assert client.describe("squares").max_failures == 2
        for submit in (client.submit, client.submit_many):
            with pytest.raises(penstock.NotFound):
                submit("sqaures", [1])
        assert len(client.submit_many("many", iter([1, 2]), create=True)) == 2
        assert client.submit("one", 1, create={"max_failures": 7}).status() == "queued"
        assert client.describe("one").max_failures == 7
        with pytest.raises(penstock.Timeout):
            client.call("called", 1, create=True, timeout=0.01)
        with pytest.raises(penstock.InvalidArgument, match="create is 'yes'"):
            client.submit("one", 1, create="yes")  # type: ignore[typeddict-item]
        assert [queue.name for queue in client.list_queues()] == ["called", "many", "one", "squares"]


def test_a_program_waits_for_the_first_pool_that_runs_programs(broker: Broker) -> None:
    with broker.connect() as client:
        job = client.submit_command(["true"])
        with pytest.raises(penstock.Timeout, match="start one with `penstock pool start --allow-commands`"):
            job.result(timeout=0.01)
        with pytest.raises(penstock.NotFound, match="penstock pool start --allow-commands --queue others"):
            client.submit_command(["true"], queue="others")


def test_a_purged_job_is_not_said_to_be_old(timed: penstock.Client) -> None:
    job = timed.submit("q", 1)
    timed.purge("q")
    with pytest.raises(penstock.NotFound, match="it was forgotten or purged, or"):
        job.result(timeout=LIMIT_S)
