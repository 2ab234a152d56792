"""Tests that `test_django.py` copies into the project of docs/integrations/django.md. Django's own runner runs them."""

import asyncio
from datetime import timedelta
from unittest import mock
from uuid import UUID

from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from django.tasks import signals
from django.tasks.exceptions import TaskResultDoesNotExist
from django.test import TestCase, TransactionTestCase
from django.utils import timezone
from shop.accounts import sign_up
from shop.tasks import task

import penstock
from penstock.adapters.django import relay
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


class RetryTests(TestCase):
    def test_the_mail_is_sent_when_the_server_is_back(self):
        broker = self.enterContext(Broker())
        result = sign_up("ana", "ana@example.org")
        with mock.patch("shop.tasks.send_mail", side_effect=[ConnectionError, 1]), self.assertLogs():
            broker.run_jobs(until_empty=True)
        result.refresh()
        assert (result.status, result.attempts) == ("SUCCESSFUL", 2)
