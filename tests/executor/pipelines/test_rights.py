"""Pipelines on a broker with users: nobody passes, reads or retries a job beyond their rights."""

from contextlib import suppress

import pytest

import penstock
from penstock.cli.local.node_folder import KEY_FILE, node_token
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow

PASSWORD = "four random words"


@pytest.mark.long
def test_rights_limit_the_arguments_the_first_error_and_the_retry_of_a_pipeline():
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        token = node_token(daemon.data, daemon.data / KEY_FILE)
        with penstock.connect(token=str(token)) as admin:
            for queue in ("secret", "fit", "total"):
                admin.create_queue(queue)
            admin.users.set_role("last", ["read:fit", "push:fit", "push:total"])
            admin.users.add("ana", PASSWORD, ["last"])
            first = admin.submit("secret", {})
            middle = admin.submit("fit", {"data": first})
            with penstock.connect(str(token.address), user="ana", password=PASSWORD) as ana:
                with pytest.raises(penstock.PermissionDenied):
                    ana.submit("total", {"data": ana.job(first.id)})
                last = ana.submit("total", {"data": ana.job(middle.id)})
                with admin.consumer("secret") as consumer:
                    consumer.receive(timeout=60).reject(error=ValueError("the secret is 42")).wait()
                with pytest.raises(penstock.JobFailed, match="the secret is 42"):
                    admin.job(last.id).result(60)
                with pytest.raises(penstock.JobCancelled, match="secret/0") as caught:
                    last.result(60)
                assert "42" not in f"{caught.value} {caught.value.__cause__}"
                with pytest.raises(penstock.PermissionDenied, match="fit/0 has to run again"):
                    last.retry()
            assert [admin.describe(queue).next for queue in ("secret", "fit", "total")] == [1, 1, 1]
            assert admin.job(last.id).retry().id == "total/1"


@pytest.mark.long
def test_only_readers_see_the_parameters_of_a_call():
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        token = node_token(daemon.data, daemon.data / KEY_FILE)
        with penstock.connect(token=str(token)) as admin:
            executor = penstock.Executor(admin)
            executor.submit(len, "classified").running()  # This waits until the job is stored.
            try:
                assert admin.job("functions/0").describe().call == "len('classified')"
                for right in ("see", "push", "read"):
                    admin.users.set_role(f"may-{right}", [f"{right}:functions"])
                    admin.users.add(right, PASSWORD, [f"may-{right}"])
                    with penstock.connect(str(token.address), user=right, password=PASSWORD) as user:
                        seen = []
                        for ask in (user.search_jobs, user.describe, user.demand, user.job("functions/0").describe):
                            with suppress(penstock.PermissionDenied):
                                seen.append(ask("functions") if ask.__self__ is user else ask())
                        assert ("classified" in repr(seen)) == (right == "read")
            finally:
                executor.shutdown(cancel_futures=True)
