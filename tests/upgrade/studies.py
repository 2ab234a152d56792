"""What data directories contain since 0.4.0: bundles, reused results, run records, labels, notices and a fair queue.

`fill` runs with the code of the release, and `test_studies.py` goes on with its data.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from kit.waiting import LIMIT_S, wait_until

from penstock.cli.local.processes import spawn, stop
from penstock.client.connection.operations import ask

from .content import YEARS

NOTICES: Final = "penstock.notices"
# Without `version`, the fingerprint of the task would depend on the version of Python.
MODEL: Final = """\
import time

from penstock import task

FACTOR = {factor}


@task(queue="scaled", bundle=True, reuse=True, version="1")
def scale(x):
    time.sleep(0.02)  # A pool measures the CPU time and memory only of jobs that take more than 5 ms.
    return FACTOR / x
"""


def fill(client: Any, variables: Mapping[str, str]) -> None:
    """Store all of it. `variables` are the environment variables with which other processes reach the broker."""
    _run_jobs(client, variables)
    _add_labels(client)
    _fill_fair_queue(client)
    _ask_for_notices(client)


def drain_pool(client: Any) -> None:
    """Drain the pool that `fill` has used. Releases can do that since 0.7.0."""
    client._run(ask("pool_drain", pool="earlier"))


def read(client: Any) -> dict[str, Any]:
    """Return what `reading.read_everything` leaves out. The bundles and run records are part of its result."""
    return {
        "notices": [*client.table(NOTICES).scan()],
        "pool history": client._run(ask("pool_history"))["items"],
        "labels": labels(client),
        "tenants": client.describe("fair").tenants,
    }


def labels(client: Any) -> dict[str, Any]:
    """Return the labels of the jobs in the queue `labelled`, by job id."""
    return {job.id: job.labels for job in client.search_jobs("labelled", arguments=True).jobs}


def variables_for(endpoint: str, token: str | None) -> dict[str, str]:
    """Return the environment variables with which a process reaches a broker."""
    return {"PENSTOCK_ENDPOINT": endpoint} | ({"PENSTOCK_TOKEN": token} if token else {})


def enqueue(variables: Mapping[str, str], *numbers: int) -> list[str]:
    """Call the task from a program whose FACTOR is 12, and return the job ids. The program's files are then deleted.

    The calls give an age, because the results of releases up to 0.10.0 are not reused without one.
    """
    with _model(12) as directory:
        code = f"import model\nfor x in {numbers}: print(model.scale.options(reuse='1d').enqueue(x).id)"
        command = [sys.executable, "-c", code]
        env = {**os.environ, **variables, "PYTHONPATH": _search_path(directory)}
        return subprocess.check_output(command, cwd=directory, env=env, text=True, timeout=LIMIT_S).split()


@contextmanager
def pool(variables: Mapping[str, str], name: str) -> Iterator[None]:
    """Run a pool whose own FACTOR is 0, so that only the code in a bundle gives the right results."""
    with _model(0) as directory:
        own = {"PYTHONPATH": _search_path(directory), "PENSTOCK_STATE_DIR": f"{directory}/pools"}
        options = ["--tasks=model", "--queue=scaled", "--allow=*", "--ranks=1", "--no-mpi", f"--name={name}"]
        process = spawn(["pool", "start", *options], variables={**variables, **own})
        try:
            yield
        finally:
            stop(process)


@contextmanager
def _model(factor: int) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "model.py").write_text(MODEL.format(factor=factor))
        yield directory


def _search_path(directory: str) -> str:
    """Return PYTHONPATH with `directory`, and without the directory of the tests, which a bundle would record."""
    inherited = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    return os.pathsep.join(
        [directory, *(path for path in inherited if path not in ("", str(Path(__file__).parents[1])))]
    )


def _run_jobs(client: Any, variables: Mapping[str, str]) -> None:
    """Leave scaled/0 and 1 done, 2 dead and 3 queued. The result of scaled/0 has been reused once."""
    client.create_queue("scaled", max_failures=1, result_ttl=YEARS, unique=YEARS)
    with pool(variables, "earlier"):
        enqueue(variables, 1, 2, 0)
        assert client.job_array("scaled/0-2").wait(LIMIT_S) == {"done": 2, "dead": 1}
    assert enqueue(variables, 1, 3) == ["scaled/0", "scaled/3"]


def _add_labels(client: Any) -> None:
    """Leave labelled/0 done, 1 cancelled and 2 queued. In each of these states, labels are stored in another way."""
    client.create_queue("labelled", result_ttl=YEARS)
    jobs = client.submit_many("labelled", [{"n": n} for n in range(3)], labels=[{"sample": name} for name in "ABC"])
    with client.consumer("labelled", prefetch=0) as consumer:
        consumer.receive(timeout=30).complete(0).wait()
    jobs[1].cancel()


def _fill_fair_queue(client: Any) -> None:
    client.create_queue("fair", fair_by="tenant", max_leased_per_tenant=1)
    client.submit_many("fair", range(3), tenant="acme")
    client.submit("fair", 3, tenant="bolt")


def _ask_for_notices(client: Any) -> None:
    """Leave two watches that are not due, and a notice about scaled/0-1 that its destination has refused."""
    client._run(ask("job_notify", queue="labelled", jobs=[(0, 3)], to="me"))
    client._run(ask("queue_notify", queue="fair", to="me"))
    client._run(ask("job_notify", queue="scaled", jobs=[(0, 2)], to="me"))
    wait_until(lambda: [*client.table(NOTICES).scan("outbox/")], "the notice is stored")
