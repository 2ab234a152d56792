"""The console and a data frame report the same gaps in a study's table as the command line does."""

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from kit.waiting import wait_until
from starlette.testclient import TestClient

from penstock.web.app import new_app
from penstock.web.settings import Settings

from .conftest import HOSTS, KEY

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_every_way_to_get_a_table_reports_its_gaps(desk, caplog):  # noqa: F811
    desk.pool("--allow=*", "--no-mpi")
    desk.python("""
        import penstock

        def fit(rate, seed=1):
            return {"loss": rate, "steps": 1, "history": [rate]}

        with penstock.Executor(queue=QUEUE, pickled_results=True) as executor:
            for arguments in (0.25, 5), (0.5,), ([0.5], 5):
                executor.submit(fit, *arguments).result()
    """)
    jobs = f"{desk.queue}/0-2"
    printed = desk.penstock("job", "result", jobs, "--csv", "-").stderr
    desk.client.job_array(jobs).to_pandas()
    app = new_app(Settings((desk.daemon.endpoint,), key=KEY, hosts=HOSTS))
    with TestClient(app, headers={"Authorization": f"Bearer {KEY}"}) as web:
        header = web.get(f"/jobs/{jobs}/table.csv").headers["penstock-warning"]
        for gap in "no cell for result.loss", "no cell for rate, seed", "no column for result.history", "job.call may":
            assert [gap in text for text in (printed, caplog.text, header)] == [True] * 3, gap
        # A browser does not show the header.
        command = f"penstock job result {jobs} --csv"
        wait_until(lambda: command in web.get(f"/jobs/{jobs}").text, "the page suggests the command")
