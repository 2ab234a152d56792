"""Concurrent submissions share requests, and end as they would if they were sent one by one."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random

import pytest

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.session.merging import Submission
from penstock.client.session.request import Request
from penstock.compute.pool.task_queues import prepare_queues
from penstock.protocol import values, wire

from .test_session import RETRY_FOR_MS, Script

TASKS = "urgent", "usual"
CASES = {
    "plain": ({}, lambda n: (n, {})),
    "own headers and tasks": ({}, lambda n: (n, {"headers": {"n": n}, "task": f"t{n % 3}"} if n % 4 else {})),
    "priorities and delays": ({}, lambda n: (n, {"priority": n // 5, "delay": "1h" if n == 7 else None})),
    "a repeated id": ({}, lambda n: (n, {"id": f"id{n % 17}"})),
    "some ids": ({}, lambda n: (n, {"id": f"id{n}"} if n % 5 < 2 else {})),
    "a full queue": ({"max_messages": 9}, lambda n: (n, {})),
    "dropped jobs": ({"max_messages": 9, "overflow": "drop_oldest"}, lambda n: (n, {})),
    "a large job": ({"max_message": 2000}, lambda n: ("x" * 3000 if n == 5 else n, {})),
    "keys": ({"ordered_by": "key", "max_message": 2000}, lambda n: ("x" * 3000 if n == 5 else n, {"key": f"k{n % 2}"})),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_concurrent_jobs_end_like_jobs_in_a_loop(client, daemon, queue, case):
    options, job = CASES[case]

    async def submit(other, name, n):
        try:
            return (await other.submit(name, job(n)[0], **job(n)[1])).offset
        except penstock.PenstockError as error:
            return error.code

    async def run(name, is_concurrent):
        client.create_queue(name, **options)
        async with penstock.connect_async(daemon.endpoint) as other:
            calls = [submit(other, name, n) for n in range(20)]
            ends = await asyncio.gather(*calls) if is_concurrent else [await call for call in calls]
        return ends, [(it.offset, it.body, it.headers) for it in client.peek(name, 100)]

    assert asyncio.run(run(f"{queue}-merged", True)) == asyncio.run(run(f"{queue}-single", False))


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    """Return an administrator's client, and a token that may push only to queues whose names start with "open"."""
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        address, password = ((daemon.data / name).read_text().strip() for name in ("address", "admin.login"))
        with penstock.connect(address, "admin", password) as admin:
            yield admin, admin.users.add_token("pusher", scope=["push:open.*"])


def plan_jobs(random):
    """Return 100 jobs in runs of similar jobs, as (start of the queue's name, size, options)."""
    jobs = []
    while len(jobs) < 100:
        start, has_ids = random.choice(["open"] * 5 + ["shut"]), random.random() < 0.6
        tasks = random.choice([["urgent"], ["usual"], ["urgent", "usual"]])
        for _ in range(random.randint(1, 25)):
            options = {"task": random.choice(tasks), "id": f"id{random.randrange(150)}" if has_ids else None}
            jobs.append((start, random.choice([0] * 25 + [900, 3_000, 50_000, 70_000]), options))
    return jobs[:100]


@pytest.mark.long_except("1")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_merging_is_invisible_for_mixed_tasks_sizes_rights_and_refusals(guarded, seed):
    (admin, token), jobs = guarded, plan_jobs(Random(seed))

    async def submit(client, suffix, n):
        start, size, options = jobs[n]
        try:
            return (await client.submit(start + suffix, [n, bytes(size)], **options)).offset
        except penstock.PenstockError as error:
            return error.code

    async def submit_all(suffix, is_concurrent):
        async with penstock.connect_async(token=token) as client:
            if not is_concurrent:
                return [await submit(client, suffix, n) for n in range(100)]
            return await asyncio.gather(*(submit(client, suffix, n) for n in range(100)))

    def can_retry(message):
        admin.job(message.id).cancel()
        with suppress(penstock.InvalidArgument):
            return len(admin.job_array(message.id).retry(status="cancelled"))

    def observe(is_concurrent):
        suffix = f".{seed}-{is_concurrent}".lower()
        admin.create_queue("shut" + suffix)
        admin.create_queue(name := "open" + suffix, max_messages=70, max_message=60_000)
        tasks = {it: penstock.task(queue=name, name=it, priority=9 * (it == "urgent"))(lambda: 0) for it in TASKS}
        prepare_queues(admin, {name: tasks})
        ends = asyncio.run(submit_all(suffix, is_concurrent))
        delivered = [message for _ in range(70) for message in admin.lease_messages(name, 1)]
        return ends, [(it.arguments[0], can_retry(it)) for it in delivered]

    assert observe(is_concurrent=True) == observe(is_concurrent=False)


@pytest.mark.slow
def test_each_merged_job_keeps_its_own_id(client, daemon, queue):
    async def run():
        async with penstock.connect_async(daemon.endpoint) as other:
            return await asyncio.gather(*(other.submit(queue, n, id=f"id{n}") for n in range(20)))

    offsets = [job.offset for job in asyncio.run(run())]
    assert [client.submit(queue, n, id=f"id{n}", if_exists="join").offset for n in range(20)] == offsets


def test_jobs_with_a_key_keep_their_order_beside_a_refused_job(client, daemon, queue):
    name = f"{queue}-keys"
    client.create_queue(name, ordered_by="key", max_message=2000)

    async def run():
        async with penstock.connect_async(daemon.endpoint) as other:
            calls = [other.submit(name, body, key="k") for body in (0, 1, "x" * 3000, 2)]
            calls.append(other.submit(name, 3, key="k", id="last"))  # Its option gives it a request of its own.
            return await asyncio.gather(*calls, return_exceptions=True)

    assert isinstance(asyncio.run(run())[2], penstock.TooLarge)
    assert [values.unpack(it.body) for it in client.peek(name)] == [0, 1, 2, 3]


@pytest.mark.slow
def test_many_tasks_need_few_log_entries(client, daemon, queue):
    async def run():
        async with penstock.connect_async(daemon.endpoint) as other:
            jobs = await asyncio.gather(*(other.submit(queue, n) for n in range(1500)))
            return [job.offset for job in jobs], other._connection.session._window.next_counted

    offsets, requests = asyncio.run(run())
    assert offsets == [*range(1500)]
    assert requests < 15


@pytest.mark.slow
def test_each_thread_gets_its_own_job(client, queue):
    with ThreadPoolExecutor(16) as threads:
        offsets = [*threads.map(lambda n: client.submit(queue, n).offset, range(300))]
    stored = {it.offset: values.unpack(it.body) for it in client.peek(queue, 1000)}
    assert stored == dict(zip(offsets, range(300), strict=True))


def four_jobs(deadline_ms=None):
    """Return a session that has sent one job and holds three more."""
    script, jobs = Script(), [Submission({"queue": "q", "count": 1}, b"%d" % n, None) for n in range(4)]
    script.ready()
    for job in jobs:
        job.deadline_ms = deadline_ms
        script.session.ask(job, script.now_ms)
    return script, jobs


def test_a_merged_request_is_repeated_unchanged():
    script, jobs = four_jobs()
    script.session.send_held(script.now_ms)
    sent = [*script.session.sends]
    assert wire.unpack_payload(sent[1][2]) == ([b"1", b"2", b"3"], None)
    script.lose()
    script.ready()
    assert script.session.sends == sent
    script.answer(2, offset=7, count=3, index=5)
    assert [job.body["offset"] for job in jobs[1:]] == [7, 8, 9]


def test_another_request_does_not_overtake_held_jobs():
    script, _ = four_jobs()
    script.ask("purge", name="q")
    assert script.sent() == [("append", 1), ("append", 2), ("append", 3), ("append", 4), ("purge", 5)]


@pytest.mark.parametrize("op", ["append", "call", "bye"])
def test_a_later_write_waits_until_refused_jobs_have_been_sent_again(op):
    script, _ = four_jobs()
    script.session.send_held(script.now_ms)
    script.session.ask(Request(op, {"queue": "q"}, wait_ms=1000 * (op == "call")), script.now_ms)
    assert script.sent() == [("append", 1), ("append", 2)]
    script.answer(2, penstock.AlreadyExists("an id is taken"))
    assert script.sent() == [("append", 3), ("append", 4), ("append", 5), (op, 6)]


def test_jobs_with_an_unknown_outcome_are_not_sent_again():
    script, jobs = four_jobs()
    script.session.send_held(script.now_ms)
    script.lose()
    script.link_up()
    script.answer(0, penstock.SessionExpired("it has ended"))
    script.sent()
    script.greet("s2")
    assert script.sent() == []
    assert [job.error.code for job in jobs] == ["SessionExpired"] * 4
    assert len({id(job.error) for job in jobs[1:]}) == 3
    assert len({str(job.error) for job in jobs}) == 1


@pytest.mark.parametrize("end", ["deadline", "outage", "close"])
def test_held_jobs_do_not_wait_forever(end):
    script, jobs = four_jobs(1_100 if end == "deadline" else None)
    if end == "close":
        script.session.close(penstock.Closed("closed"))
    elif end == "outage":
        script.lose()
    script.pass_time(100 if end == "deadline" else RETRY_FOR_MS)
    assert {*script.session.finished} == {*jobs}
    assert {job.error.code for job in jobs} == {"Closed" if end == "close" else "Timeout"}
