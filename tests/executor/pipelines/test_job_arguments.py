"""Jobs are arguments of tasks. The last stage shows the first error, and one retry repairs the pipeline."""

import sys

import pytest
from kit.terminal import Window

pytestmark = pytest.mark.slow

STAGES = """
import dataclasses, decimal, pathlib, penstock

@dataclasses.dataclass
class Price:
    amount: decimal.Decimal

def stage(**options):
    return penstock.task(queue=QUEUE, max_failures=1, **options)

@stage()
def prepare(path: str) -> Price:
    return Price(decimal.Decimal(pathlib.Path(path).read_text()))

@stage()
def fit(price: Price, grid: list[float] = ()) -> decimal.Decimal:
    return price.amount * len(grid)

@stage()
def total(parts):
    return repr(parts)

@stage()
async def later(value):
    return repr(value)

@stage(batch=True)
def batched(jobs):
    return [repr(job["value"]) for job in jobs]

@stage()
def amounts(prices: list[Price]):
    return [str(price.amount) for price in prices]

@stage(reuse=True)
def counted(value):
    with open("runs", "a") as file:
        file.write("x")
    return repr(value)
"""
START = "import penstock, decimal\nfrom stages import *\nclient = penstock.connect()\n"
SUBMIT = """
prices = prepare.submit_many(client, [{"path": "a"}, {"path": "b"}])
fits = fit.submit_many(client, [{"price": price, "grid": [0.5] * 300} for price in prices])
last = total.submit(client, fits)
"""


@pytest.fixture
def lab(desk):
    desk.write("stages.py", STAGES)
    desk.write("a", "1.5")
    return desk


@pytest.mark.long
def test_a_pipeline_of_tasks_finishes_after_its_program_and_keeps_the_types(lab):
    lab.write("b", "2")
    lab.python(START + SUBMIT)
    lab.pool("--tasks=stages", "--no-mpi")
    assert lab.client.job(f"{lab.queue}/4").result(60) == "[Decimal('450.0'), Decimal('600')]"
    lab.python(
        START
        + """
price = prepare.enqueue("a")
text = "Price(amount=Decimal('1.5'))"
assert later.enqueue({"x": (price, 1)}).result(60) == "{'x': (%s, 1)}" % text
assert amounts.enqueue([price, Price(decimal.Decimal(7))]).result(60) == ["1.5", "7"]
assert batched.enqueue(value=price).result(60) == client.call(total, {"parts": price}, timeout=60) == text
assert client.submit(QUEUE, {"parts": [price]}, task="total").result(60) == f"[{text}]"
assert total.options(after=later.enqueue(0)).enqueue(price).result(60) == text
assert total.submit_many(client, [{"parts": 1}], gather=(total, {"parts": price})).gather.result(60) == text
assert [counted.enqueue(price).result(60) for _ in range(2)] == [text] * 2 and open("runs").read() == "x"
assert counted.enqueue(prepare.enqueue("b")).result(60) != text
with penstock.Executor() as executor:
    assert executor.submit(total, executor.submit(prepare, "a")).result(60) == text
try:
    fit.enqueue(price, total.enqueue(1)).result(60)
except penstock.JobFailed as error:
    assert "grid is '1'" in str(error)
else:
    raise AssertionError("a result of the wrong type was accepted")
"""
    )


@pytest.mark.long
def test_the_last_stage_shows_the_first_error_and_one_retry_repairs_the_pipeline(lab):
    lab.pool("--tasks=stages", "--no-mpi")
    lab.python(
        START
        + SUBMIT
        + """
after = total.options(after=last).submit(client, 7)
for job, kind in ((last, penstock.JobFailed), (after, penstock.JobCancelled)):
    assert job.wait(60) == "cancelled" and type(job.outcome.error) is kind
    first = job.outcome.error.__cause__ or job.outcome.error
    assert "the stage prepare" in str(job.outcome.error) and "FileNotFoundError" in first.traceback
"""
    )
    last = f"{lab.queue}/5"
    for command in ("result", "wait"):
        done = lab.penstock("job", command, last, code=1)
        assert "the stage prepare" in done.stderr
        assert "in prepare\n" in done.stderr
    assert "in prepare\n" in lab.penstock("job", "show", last).stderr
    lab.client.job(f"{lab.queue}/2").wait(60)
    lab.write("b", "2")
    lab.penstock("job", "retry", last)
    assert lab.penstock("job", "result", last, "--latest", "--wait=60s").stdout == '"7"\n'
    assert lab.client.job_array(f"{lab.queue}/4").latest().results() == ["[Decimal('450.0'), Decimal('600')]"]
    assert lab.client.describe(lab.queue).next == 10


@pytest.mark.long
def test_a_retry_changes_nothing_if_it_needs_a_job_that_was_cancelled_by_hand(lab):
    lab.pool("--tasks=stages", "--no-mpi")
    done = lab.python(
        START
        + """
dead, by_hand = prepare.enqueue("b"), prepare.options(delay="1h").enqueue("a")
last = total.enqueue([dead, by_hand])
assert last.wait(60) == "cancelled" and by_hand.cancel()
try:
    last.retry()
except penstock.InvalidArgument as error:
    assert f"{by_hand.id}, which was cancelled by hand" in str(error)
assert client.describe(QUEUE).next == 3
open("b", "w").write("2")
dead.retry()
client.job_array(by_hand.id).retry(status="cancelled")
assert client.job_array(last.id).retry().results(60) == ["[Price(amount=Decimal('2')), Price(amount=Decimal('1.5'))]"]
"""
    )
    assert f"penstock job retry {lab.queue}/2" in done.stderr


def test_an_array_shows_its_progress_in_a_terminal(lab):
    lab.pool("--tasks=stages", "--no-mpi")
    script = lab.write(
        "wait.py",
        START
        + """
counted.enqueue(0).wait(60)
jobs = counted.submit_many(client, [{"value": n} for n in range(3)])
jobs.results(60, progress=True)
print(jobs, client)
""",
    )
    command = ["env", "-C", str(lab.directory), sys.executable, str(script)]
    with Window(command, lab.environment) as window:
        window.await_text("1 reused")
        window.await_text("last seen 3 done> <Client tcp://")
        assert window.await_end() == 0


@pytest.mark.long
def test_mpi_tasks_take_jobs_as_arguments(desk):
    desk.write(
        "wide.py",
        """
        import penstock

        @penstock.task(queue=QUEUE, ranks=2)
        def summed(comm, x):
            return comm.reduce(x)

        @penstock.task(queue=QUEUE, ranks=2, batch=True)
        def negated(comm, jobs):
            return [-job["x"] for job in jobs]
        """,
    )
    desk.pool("--tasks=wide", "--ranks=2")
    desk.python("from wide import *\nassert summed.enqueue(negated.enqueue(x=summed.enqueue(3))).result(60) == -12")
