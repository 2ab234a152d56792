"""Tests that `test_django.py` copies into the project of docs/integrations/django.md. Django's own runner runs them."""

import asyncio
import time
from datetime import timedelta
from unittest import mock
from uuid import UUID

from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from django.tasks import signals
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test import TestCase, TransactionTestCase, tag
from django.utils import timezone
from shop.accounts import sign_up
from shop.tasks import task

import penstock
from penstock.adapters.django import older_jobs, relay
from penstock.adapters.django.models import OutboxJob
from penstock.adapters.django.testing import Broker

ran = []


class Declined(Exception):
    pass


@penstock.task(queue="native")
def native(n: int) -> int:
    ran.append(n)
    return n


@task
def record(n):
    ran.append(n)
    return (n, n)


@task(takes_context=True, max_failures=3)
async def count(context, names):
    if context.attempt < 3:
        raise Declined("no") if context.attempt == 2 else KeyError
    return [context.task_result.id, await User.objects.acount()]


@task(max_failures=1)
def decline():
    raise Declined("no")


class Tests(TransactionTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.enterContext(mock.patch.object(relay, "_down_until_s", 0.0))
        ran.clear()

    def test_the_model_has_its_migration(self):
        call_command("makemigrations", "penstock", "--check", verbosity=0)

    def test_a_job_does_not_survive_the_rollback_of_its_savepoint(self):
        with transaction.atomic():
            record.enqueue(1)
            savepoint = transaction.savepoint()
            record.enqueue(2)
            transaction.savepoint_rollback(savepoint)
        penstock.default_client().submit("default", {"n": 3}, task=record.module_path)  # as the command line does
        self.broker.run_jobs()
        self.assertEqual(ran, [1, 3])

    def test_a_job_keeps_its_tenant_in_the_outbox(self):
        client = self.broker.connect()
        client.create_queue("native", fair_by="tenant")
        with transaction.atomic():
            native.options(tenant=UUID(int=1)).enqueue(1)
        self.assertEqual([each.name for each in client.describe("native").tenants], [str(UUID(int=1))])

    def test_a_job_exists_only_after_its_commit(self):
        with transaction.atomic():
            kept, result = native.enqueue(1), record.enqueue(2)
            awaited = async_to_sync(native.aenqueue)(3)
            with self.assertRaises(KeyError), transaction.atomic():
                lost, lost_result = native.enqueue(4), record.enqueue(5)
                raise KeyError
            self.assertEqual(self.broker.connect().list_queues(), [])
            self.assertEqual((kept.status(), record.get_result(result.id).args), ("waiting", [2]))
            self.assertRaisesRegex(penstock.InvalidArgument, "before its transaction has committed", kept.result)
            self.assertRaisesRegex(penstock.NotFound, "still in the outbox", getattr, kept, "id")
        self.assertEqual((OutboxJob.objects.count(), kept.id, kept.status()), (0, "native/0", "queued"))
        self.broker.run_jobs()
        self.assertEqual((sorted(ran), kept.result(), async_to_sync(awaited.result)()), ([1, 2, 3], 1, 3))
        self.assertEqual(record.get_result(result.id).return_value, [2, 2])
        self.assertRaisesRegex(penstock.NotFound, "rolled back", lost.status)
        self.assertRaises(TaskResultDoesNotExist, lost_result.refresh)

    def test_a_row_that_is_relayed_again_months_later_does_not_run_twice(self):
        killed = mock.patch("django.db.models.QuerySet.delete", side_effect=SystemExit)
        for enqueue in (native.enqueue, record.enqueue, native.options(id="own", if_exists="replace").enqueue):
            with killed, self.assertRaises(SystemExit), transaction.atomic():
                enqueue(1)
        with mock.patch("penstock.adapters.django.testing.sweep", return_value=0):
            self.broker.run_jobs()
            self.broker.advance("100d")
        self.assertEqual((len(ran), OutboxJob.objects.count()), (3, 3))
        self.broker.run_jobs()
        self.assertEqual((len(ran), OutboxJob.objects.count()), (3, 0))

    def test_a_row_is_refused_while_a_job_of_another_task_has_its_id(self):
        self.broker.connect().submit("native", {}, task="other", id="taken", create=True)
        with self.assertLogs("penstock", "WARNING") as logs, transaction.atomic():
            native.options(id="taken", if_exists="return").enqueue(1)
        self.assertIn("whose task is other", logs.output[0])
        self.assertEqual(OutboxJob.objects.count(), 1)

    def test_jobs_wait_in_the_outbox_while_the_broker_is_down_or_refuses_them(self):
        self.broker.connect().create_queue("default", max_message=10)
        latest = native.options(id="document", if_exists="replace")
        with penstock.set_default_client(self.broker.endpoints, retry_for="100ms"):
            self.broker.crash()
            with self.assertLogs("penstock", "WARNING"), transaction.atomic():
                record.enqueue(0), latest.enqueue(1), native.options(delay="1h").enqueue(9)
            self.broker.restart()
        with mock.patch.object(relay, "_down_until_s", 0.0), transaction.atomic():
            latest.enqueue(2)
        OutboxJob.objects.update(sweep_at=timezone.now())
        with self.assertLogs("penstock", "ERROR"):
            self.assertEqual(relay.sweep("default"), 1)
        self.assertIn("takes at most 10", OutboxJob.objects.get().error)
        self.broker.connect().configure("default", max_message=None)
        self.broker.run_jobs()
        self.assertEqual(sorted(ran), [0, 2])
        self.broker.run_jobs(until_empty=True)
        self.assertEqual(ran[-1], 9)

    def test_priorities_and_run_after(self):
        later = record.using(run_after=timezone.now() + timedelta(days=3)).enqueue("later")
        for priority in (-100, -1, 0, 1, 10, 100):
            record.using(priority=priority).enqueue(priority)
        self.broker.run_jobs()
        self.assertEqual(ran, [100, 10, 1, 0, -1, -100])
        self.broker.run_jobs(until_empty=True)
        self.broker.advance("1h")
        later.refresh()
        self.assertEqual(later.return_value, ["later", "later"])

    def test_results_errors_and_signals(self):
        seen = []

        def note(task_result, **more):
            seen.append(task_result.status)

        signals.task_finished.connect(note)
        names = ["x" * 2000]
        result, failed = asyncio.run(count.aenqueue(names)), decline.enqueue()
        with self.assertLogs():
            self.broker.run_jobs()
        found = count.get_result(result.id)
        self.assertEqual((found.return_value, found.args, found.attempts), ([result.id, 0], [names], 3))
        self.assertEqual([error.exception_class for error in found.errors], [KeyError, Declined])
        self.assertLessEqual(found.started_at, found.finished_at)
        failed.refresh()
        self.assertEqual((failed.status, sorted(seen)), ("FAILED", ["FAILED"] * 3 + ["SUCCESSFUL"]))
        self.assertIn('raise Declined("no")', failed.errors[0].traceback)
        for wrong in ("", "x", "default-" + "0" * 24, "no queue-1", "default/0"):
            self.assertRaises(TaskResultDoesNotExist, record.get_result, wrong)
        self.assertRaisesRegex(TypeError, "missing a required argument", record.enqueue)

    def test_a_schedule_takes_a_task_of_django(self):
        penstock.default_client().schedules.add("nightly", record, {"n": 7}, every="1d")
        self.broker.advance("2d")
        self.broker.run_jobs()
        self.assertEqual(ran, [7, 7])


class OlderResultTests(TransactionTestCase):
    def setUp(self):
        self.broker = self.enterContext(Broker())
        self.client = self.broker.connect()
        self.enterContext(mock.patch.object(relay, "_down_until_s", 0.0))
        self.clock_error_s = 0
        self.enterContext(mock.patch.object(time, "time", lambda: self.broker.now.timestamp() + self.clock_error_s))

    def test_results_are_found_after_a_weekend_and_a_holiday(self):
        values = ["direct", "x" * 5000, "y" * 3_000_000]
        results = [record.enqueue(value) for value in values]
        with transaction.atomic():
            results.append(record.enqueue("outbox"))
        results.append(record.using(run_after=self.broker.now + timedelta(days=2)).enqueue("deferred"))
        results.append(record.enqueue(results[0].id))
        values += ["outbox", "deferred", results[0].id]
        dead, retried = decline.enqueue(), decline.enqueue()
        with self.assertLogs():
            self.broker.run_jobs(until_empty=True)
            retry = self.client.job(retried.job_id).retry()
            self.broker.run_jobs()
        self.client.job(retry.id).retry()

        for pause in ("3d", "21d", "60d"):
            self.broker.advance(pause)
            for result, value in zip(results, values, strict=True):
                result.refresh()
                self.assertTrue(result.return_value == [value, value], value[:10])
            self.assertEqual(decline.get_result(dead.id).errors[0].exception_class, Declined)
            self.assertEqual(decline.get_result(retried.id).status, "READY")

    @tag("long")
    def test_results_are_found_although_the_broker_dates_their_jobs_differently(self):
        results = []
        for days in (-40, -20, 0):  # Each long stop of a broker moves the dates of all earlier jobs.
            self.clock_error_s = days * 86_400
            for _ in range(30):
                results.append(record.enqueue(len(results)))
                self.broker.advance("1h")
        self.broker.run_jobs()
        self.broker.advance("3d")
        self.assertEqual([record.get_result(result.id).return_value[0] for result in results], [*range(90)])

    @tag("long")
    def test_a_job_that_left_the_outbox_late_is_found_after_its_row_has_expired(self):
        with mock.patch.object(relay, "_down_until_s", float("inf")), transaction.atomic():
            late = record.enqueue("late")
        with mock.patch("penstock.adapters.django.testing.sweep", return_value=0):
            for number in range(80):
                record.enqueue(number)
                self.broker.advance("1h")
        self.broker.run_jobs()
        self.broker.advance("60d")
        self.assertEqual(record.get_result(late.id).return_value, ["late", "late"])

    def test_a_dropped_result_says_why(self):
        self.client.create_queue("default", keep_results="1KiB")
        direct = record.enqueue(1)
        with transaction.atomic():
            relayed = record.enqueue(2)
        for _ in range(2):
            self.broker.run_jobs()
            self.broker.advance("3d")
            record.enqueue(direct.id)
        for result in (direct, relayed):
            self.assertRaisesRegex(TaskResultDoesNotExist, "keeps only 1 KiB.*--keep-results", result.refresh)

    @tag("long")
    def test_an_unknown_id_is_searched_only_near_its_time(self):
        for _ in range(3):
            self.broker.advance("1d")
            unknown = f"default-{older_jobs.new_dated_token(time.time() - 7200)}"
            penstock.default_client().submit_many("default", range(50_000), create=True)
            record.enqueue(0)
        with mock.patch.object(older_jobs, "search_jobs", wraps=older_jobs.search_jobs) as search:
            self.assertRaisesRegex(TaskResultDoesNotExist, "has not committed", record.get_result, unknown)
        self.assertLess(search.call_count, 40)

    def test_an_id_with_a_wrong_queue_or_time_is_unknown(self):
        self.client.create_table("rows"), self.client.create_topic("news")
        for name in ("rows", "news", "nothing"):
            result_id = f"{name}-{older_jobs.new_dated_token(time.time())}"
            with mock.patch.object(older_jobs.defaults, "test_clocks", []):
                self.assertRaises(TaskResultDoesNotExist, record.get_result, result_id)
        record.enqueue(0)
        for seconds in (0, 5, 2**32 - 1):
            result_id = f"default-{older_jobs.new_dated_token(seconds)}"
            self.assertRaises(TaskResultDoesNotExist, record.get_result, result_id)

    @tag("long")
    def test_jobs_that_were_completed_together_are_found(self):
        results = []
        for number in range(40):
            results.append(record.enqueue(number))
            self.broker.advance("1h")
        with self.client.consumer("default", prefetch=0) as consumer:
            messages = consumer.receive_many(40, timeout=0)
            for number, message in enumerate(messages):
                message.complete({"return_value": number})
        self.broker.advance("3d")
        self.assertEqual([record.get_result(result.id).return_value for result in results], [*range(40)])

    def test_an_id_without_a_time_is_found_by_its_deduplication_id(self):
        with mock.patch("penstock.adapters.django.backend.new_dated_token", return_value="0123456789abcdef01234567"):
            result = record.enqueue(1)
        self.broker.run_jobs()
        self.assertEqual(record.get_result(result.id).return_value, [1, 1])


class RetryTests(TestCase):
    def test_the_mail_is_sent_when_the_server_is_back(self):
        broker = self.enterContext(Broker())
        result = sign_up("ana", "ana@example.org")
        with mock.patch("shop.tasks.send_mail", side_effect=[ConnectionError, 1]), self.assertLogs():
            broker.run_jobs(until_empty=True)
        result.refresh()
        assert (result.status, result.attempts) == ("SUCCESSFUL", 2)
