"""An unchecked result serves only the next run of a script that was interrupted.

The call `sample` reads the date and returns a random token, so equal output means that its result was kept.
"""

import signal
import sys

import pytest

pytestmark = pytest.mark.slow

SAMPLE = """
import datetime, multiprocessing, os, signal, sys, time, penstock

def sample(number):
    return f"{datetime.date.today().year}-{os.urandom(8).hex()}"
"""
SCRIPT = f"""{SAMPLE}
def interrupt(name):
    os.kill(os.getpid(), signal.Signals[name])
    time.sleep(60)

signal.signal(signal.SIGINT, signal.default_int_handler)
ending = sys.argv[1]
if ending == "handled SIGTERM":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
try:
    with penstock.Executor.local("study", max_workers=1) as executor:
        print(executor.submit(sample, 0).result(), flush=True)
        if "SIG" in ending:
            interrupt(ending.split()[-1])
        elif ending == "exception":
            executor.submit(int, "bad").result()
        elif ending == "caught failure":
            executor.submit(int, "bad").exception()
        elif ending == "exit":
            sys.exit(1)
        elif ending == "repeats":
            print(executor.submit(sample, 0).result())
except KeyboardInterrupt:
    if ending != "caught SIGINT":
        raise
"""
EXIT_CODES = {
    "SIGKILL": -signal.SIGKILL, "SIGTERM": -signal.SIGTERM, "SIGINT": -signal.SIGINT, "exception": 1, "exit": 1,
}  # fmt: skip


def run(desk, ending="end", name="study.py"):
    return desk.run(sys.executable, desk.write(name, SCRIPT), ending, code=EXIT_CODES.get(ending, 0))


@pytest.mark.long
def test_each_interruption_keeps_the_results_until_a_run_finishes(desk):
    endings = ["SIGKILL", "SIGTERM", "SIGINT", "caught SIGINT", "handled SIGTERM", "exception"]
    (kept,) = {run(desk, ending).stdout for ending in endings}

    last = run(desk)
    assert last.stdout == kept
    assert "this continues the interrupted run of 20" in last.stderr
    assert "to start over, pass reuse=False" in last.stderr
    assert run(desk).stdout != kept


@pytest.mark.long
def test_a_run_that_catches_a_failure_or_calls_exit_has_finished(desk):
    assert len({run(desk, ending).stdout for ending in ("caught failure", "exit", "end")}) == 3


@pytest.mark.long
def test_another_script_neither_continues_nor_finishes_a_run_and_a_repeated_call_runs_again(desk):
    interrupted = run(desk, "exception").stdout.strip()
    of_other = run(desk, name="other.py").stdout.strip()
    assert of_other != interrupted

    first, repeated = run(desk, "repeats").stdout.split()
    assert first == of_other, "the latest result of the call is no older than the interrupted run"
    assert repeated not in (interrupted, of_other)


@pytest.mark.long
def test_a_run_in_a_forked_process_finishes_too(desk):
    script = f"""{SAMPLE}
def run_study():
    with penstock.Executor.local("study", max_workers=1) as executor:
        print(executor.submit(sample, 0).result(), flush=True)

penstock.Executor.local(max_workers=1).shutdown()  # The children inherit the modules that this imports.
for _ in range(2):
    (child := multiprocessing.get_context("fork").Process(target=run_study)).start()
    child.join()
"""
    assert len({*desk.python(script).stdout.split()}) == 2


@pytest.mark.long
def test_a_cell_of_ipython_is_a_run(desk):
    pytest.importorskip("IPython")
    script = f"""
from IPython.core.interactiveshell import InteractiveShell

shell = InteractiveShell.instance()
shell.run_cell({SAMPLE!r} + "executor = penstock.Executor.local('study', max_workers=1)", store_history=True)
tokens = shell.user_ns["tokens"] = []
for divisor in 0, 1, 1:
    shell.user_ns["divisor"] = divisor
    result = shell.run_cell("tokens.append(executor.submit(sample, 0).result()); 1 / divisor", store_history=True)
    assert result.success == bool(divisor)
shell.run_cell("executor.shutdown()")
print(tokens[1] == tokens[0], tokens[2] == tokens[0])
"""
    printed = desk.python(script, IPYTHONDIR=str(desk.directory / "ipython")).stdout
    assert printed.splitlines()[-1] == "True False"


@pytest.mark.long
def test_an_unchecked_checkpoint_serves_only_an_interrupted_run(desk):
    script = f"""{SAMPLE}
def train():
    job = penstock.current_job()
    job.save(token := job.saved or sample(0))
    raise ValueError(token)

with penstock.Executor.local("study", max_workers=1) as executor:
    print(error := executor.submit(train).exception())
if sys.argv[1] == "fails":
    raise error
"""
    path = desk.write("study.py", script)
    failed = desk.run(sys.executable, path, "fails", code=1)
    continued, fresh = (desk.run(sys.executable, path, "finishes") for _ in range(2))
    assert failed.stdout == continued.stdout != fresh.stdout
    assert "a checkpoint was dropped, because its run has finished, and the calls use the date" in fresh.stderr


@pytest.mark.long
def test_on_a_shared_broker_only_a_declaration_allows_reuse(desk):
    script = f"""{SAMPLE}
with penstock.Executor(queue=QUEUE, pickled_results=True, reuse=os.environ.get("MAX_AGE", True)) as executor:
    print(executor.submit(sample, 0).result(60))
raise ValueError
"""
    desk.pool("--allow=*", "--no-mpi")
    first, second = (desk.python(script, code=1).stdout for _ in range(2))
    assert first != second == desk.python(script, code=1, MAX_AGE="1h").stdout
