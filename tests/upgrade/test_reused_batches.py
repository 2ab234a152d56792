"""Up to 0.6.0, a pool recorded only one rank's inputs of an MPI batch, so reusing its results needs a warning."""

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401

from penstock.cli.local.processes import stop

from .old_release import unpack_release

pytestmark = pytest.mark.long

TASKS = """
    import penstock

    @penstock.task(queue=QUEUE, ranks=2, batch=True, reuse=True)
    def double(comm, jobs):
        return [2 * job["x"] for job in jobs]
"""
SCRIPT = """
    import penstock
    from doubling import double

    with penstock.connect() as client:
        assert double.submit(client, x={0}).result(100) == 2 * {0}
"""


def test_only_the_results_of_an_old_pool_are_reused_with_a_warning(desk, tmp_path):  # noqa: F811
    desk.write("doubling.py", TASKS)
    desk.pool("--tasks=doubling", "--ranks=2", program=unpack_release(tmp_path / "old", "0.6.0").program)
    assert "0.6.0" not in desk.python(SCRIPT.format(1)).stderr
    stop(desk.pools.pop())
    assert "from a pool of Penstock 0.6.0 or older are reused" in desk.python(SCRIPT.format(1)).stderr
    desk.pool("--tasks=doubling", "--ranks=2")
    for _ in range(2):
        assert "0.6.0" not in desk.python(SCRIPT.format(2)).stderr
    assert desk.client.describe(desk.queue).done == 2
