"""Tests that `test_requests.py` copies into a project with two PostgreSQL databases. Django's runner runs them."""

import asyncio
import json
from contextlib import nullcontext, suppress
from datetime import date, timedelta
from itertools import permutations, product
from unittest import mock

from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.contrib.auth.models import User
from django.db import connections, transaction
from django.test import TestCase, TransactionTestCase, override_settings
from django.utils import timezone
from freezegun import freeze_time
from shop.tasks import task

import penstock
from penstock.adapters.django.models import OutboxJob
from penstock.adapters.django.relay import sweep
from penstock.adapters.django.testing import Broker

BOTH = ("default", "other")


@penstock.task(queue="native")
def add(numbers: list[int]) -> int:
    return sum(numbers)


@penstock.task(queue="native")
async def count_natively():
    return [await User.objects.acount(), id(asyncio.get_running_loop())]


@penstock.task(queue="native")
def of_parents():
    return penstock.current_job().parent_results()


@task
async def count():
    return [await User.objects.acount(), id(asyncio.get_running_loop())]


@task
def today():
    return str(date.today())


@task(max_failures=1)
def parse(text):
    return json.loads(text)


class OutboxInOther:
    def allow_migrate(self, alias, application, **hints):
        return alias == "other" if application == "penstock" else None


class Transactions(TransactionTestCase):
    databases = frozenset(BOTH)

    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.jobs = self.broker.connect()
        self.jobs.create_queue("native")

    def check_nesting(self, outer, inner, undoes_outer, undoes_inner):
        """Compare a job with the control, which is one `on_commit` callback for each block."""
        committed = []
        with transaction.atomic(outer):
            with transaction.atomic(inner):
                add.enqueue([1])
                for alias in outer, inner:
                    transaction.on_commit(lambda: committed.append(True), alias)
                transaction.set_rollback(undoes_inner, inner)
            self.assertEqual(len(self.jobs.jobs("native", "queued")), 0)
            transaction.set_rollback(undoes_outer, outer)
        self.assertEqual([OutboxJob.objects.using(alias).count() for alias in BOTH], [0, 0])
        self.assertEqual(self.broker.run_jobs().done, len(committed) == 2)

    def test_a_job_exists_if_and_only_if_all_its_blocks_commit(self):
        for routers, *case in product([[], [OutboxInOther()]], BOTH, BOTH, [False, True], [False, True]):
            with self.subTest([routers, *case]), override_settings(DATABASE_ROUTERS=routers):
                self.check_nesting(*case)

    def test_a_job_does_not_survive_a_savepoint_of_either_database(self):
        for (outer, inner), undone in product(permutations(BOTH), BOTH):
            with transaction.atomic(outer), transaction.atomic(inner):
                kept = add.enqueue([1])
                with suppress(KeyError), transaction.atomic(undone):
                    add.enqueue([2])
                    raise KeyError
            self.assertEqual((self.broker.run_jobs().done, kept.result(0)), (1, 1))

    def test_jobs_are_chained_inside_a_transaction(self):
        for outer, inner in product(BOTH, BOTH):
            with transaction.atomic(outer), transaction.atomic(inner):
                first = add.options(delay="1h").enqueue([1, 2])
                second, third = add.enqueue([first, first]), add.options(after=first).enqueue([7])
            self.assertEqual(self.broker.run_jobs().done, 0)
            self.broker.run_jobs(until_empty=True)
            self.assertEqual((second.result(0), third.result(0)), (6, 7))

    def test_a_job_can_wait_for_a_task_of_django(self):
        for around in transaction.atomic, nullcontext:
            with around():
                first = parse.using(run_after=self.broker.now + timedelta(hours=1)).enqueue("7")
                second, third = of_parents.options(after=iter([first])).enqueue(), add.enqueue([first, 1])
            self.assertEqual(self.broker.run_jobs().done, 0)
            self.broker.run_jobs(until_empty=True)
            self.assertEqual((second.result(0), third.result(0)), ([7], 8))

    def test_the_child_of_a_job_that_was_rolled_back_is_dropped_with_an_error(self):
        with self.assertLogs("penstock", "ERROR"), transaction.atomic():
            with transaction.atomic():
                lost = add.enqueue([1])
                add.options(after=lost.job_id).enqueue([2])
                stand_in = lost.job_id
                transaction.set_rollback(True)
            add.options(after=stand_in).enqueue([3])
        self.assertEqual(self.broker.run_jobs().done, 0)

    def test_enqueue_in_a_coroutine_belongs_to_the_transaction_of_its_caller(self):
        async def enqueue():
            add.enqueue([add.enqueue([1])]), today.enqueue()
            await today.aenqueue()
            self.assertEqual(await (await add.aenqueue([2])).status(), "waiting")

        for run, is_undone in product([async_to_sync(enqueue), lambda: asyncio.run(enqueue())], [True, False]):
            with transaction.atomic():
                run()
                transaction.set_rollback(is_undone)
            self.assertEqual(self.broker.run_jobs().done, 0 if is_undone else 5)

    def test_enqueue_belongs_to_a_transaction_that_its_coroutine_has_opened(self):
        async def view(around, error):
            async with around():
                await sync_to_async((block := transaction.atomic()).__enter__)()
                add.enqueue([1])
                await sync_to_async(block.__exit__)(error, None, None)
                await sync_to_async(connections.close_all)()

        for around, error in product([ThreadSensitiveContext, nullcontext], [KeyError, None]):
            asyncio.run(view(around, error))
            self.assertEqual(self.broker.run_jobs().done, error is None)

    @mock.patch.dict("os.environ", DJANGO_ALLOW_ASYNC_UNSAFE="1")
    async def test_jobs_belong_to_the_transaction_of_a_notebook(self):
        with transaction.atomic():
            add.enqueue([1]), await add.aenqueue([2])
            transaction.set_rollback(True)
        connections.close_all()
        self.assertEqual((await self.broker.arun_jobs()).done, 0)

    @override_settings(DATABASE_ROUTERS=[OutboxInOther()])
    def test_a_committed_job_survives_a_failing_callback(self):
        with self.assertRaises(ZeroDivisionError), transaction.atomic():
            transaction.on_commit(lambda: 1 / 0)
            add.enqueue([1])
        OutboxJob.objects.using("other").update(sweep_at=timezone.now())
        self.assertEqual(sweep("other"), 1)

    def test_a_task_of_django_refuses_a_job_as_its_argument(self):
        with self.assertRaisesRegex(penstock.InvalidArgument, "only JSON values"):
            self.jobs.submit(parse, {"text": add.enqueue([1])})


class OnlyTheDefaultDatabase(TestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())

    def test_advance_applies_to_a_job_from_an_atomic_block(self):
        self.broker.advance("30d")
        with transaction.atomic():
            add.options(delay="1h").enqueue([1])
        self.broker.advance("59m")
        self.assertEqual(self.broker.run_jobs().done, 0)
        self.broker.advance("1m")
        self.assertEqual(self.broker.run_jobs().done, 1)

    def test_jobs_see_a_frozen_date_and_timeouts_still_pass(self):
        for day in "2001-02-03", "2101-02-03":
            with freeze_time(day), transaction.atomic(), self.assertNoLogs("penstock", "WARNING"):
                result = today.enqueue()
                self.broker.run_jobs()
                self.assertEqual(today.get_result(result.id).return_value, day)
            with freeze_time(day):
                self.assertRaises(penstock.Timeout, add.enqueue([1]).result, 0.05)

    def test_a_frozen_time_that_the_broker_does_not_share_gets_a_warning(self):
        with freeze_time("2001-02-03") as frozen:
            later = today.using(run_after=timezone.now() + timedelta(hours=1))
            with self.assertLogs("penstock", "WARNING"):
                later.enqueue(), self.broker.run_jobs()
            with Broker() as broker, self.assertNoLogs("penstock", "WARNING"):
                later.enqueue()
                self.assertEqual(broker.run_jobs().done, 0)
                frozen.tick(3600), broker.advance("1h")
                self.assertEqual(broker.run_jobs().done, 1)

    def test_async_tasks_see_the_rows_of_the_test_and_share_a_loop(self):
        User.objects.create(username="ana")
        job, results = count_natively.enqueue(), [count.enqueue(), count.enqueue()]
        self.broker.run_jobs()
        self.assertEqual([count.get_result(it.id).return_value for it in results], [[1, job.result(0)[1]]] * 2)
        self.assertEqual(job.result(0)[0], 1)

    async def test_an_async_test_runs_tasks_in_its_own_loop(self):
        await User.objects.acreate(username="ana")
        job, result = await count_natively.aenqueue(), await count.aenqueue()
        await self.broker.arun_jobs()
        await result.arefresh()
        self.assertEqual([await job.result(0), result.return_value], [[1, id(asyncio.get_running_loop())]] * 2)

    def test_a_failed_task_keeps_its_arguments_and_the_class_of_its_exception(self):
        for text in "x", "x" * 5_000, "x" * 3_000_000:
            result = parse.enqueue(text)
            with self.assertLogs():
                self.broker.run_jobs()
            found = parse.get_result(result.id)
            self.assertEqual((found.args == [text], found.errors[0].exception_class), (True, json.JSONDecodeError))
