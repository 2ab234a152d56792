"""`Executor.local(directory)`: a study keeps its results from one run to the next."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from random import Random

import pytest
from kit.small_programs import SmallProgram
from kit.waiting import wait_until

from penstock.compute.process.process_table import freeze
from penstock.executor.local.process import _open_study
from penstock.testing import Broker

pytestmark = pytest.mark.slow

STUDY = """
import os, sys, time, penstock, helper

def simulate(x):
    while x >= 100 and os.path.exists("hold"):
        time.sleep(0.01)
    with open("computed", "a") as file:
        print(x, file=file)
    return helper.scale(x)

inputs = [-x if x in map(int, sys.argv[1:]) else x for x in range(200)]
with penstock.Executor.local("study", max_workers=1) as executor:
    for x, result in zip(inputs, executor.map(simulate, inputs), strict=True):
        assert result == helper.scale(x)
        if x == 99:
            open("half", "w").close()
"""


def computed(desk, *arguments):
    """Run the study, and return the inputs that it computed."""
    (log := desk.directory / "computed").touch()
    earlier = log.read_text()  # If it were emptied, the calls that have appended to it would run again.
    done = desk.run(sys.executable, "-B", "study.py", *arguments)
    found = [*map(int, log.read_text().removeprefix(earlier).split())]
    assert done.stderr.startswith(f"penstock: simulate: {200 - len(found)} reused, {len(found)} to run")
    return found


@pytest.mark.long
def test_only_what_changed_is_computed(desk):
    desk.write("study.py", STUDY), desk.write("helper.py", "def scale(x): return 2 * x")
    assert (len(computed(desk)), computed(desk, "5", "6", "7")) == (200, [-5, -6, -7])
    (
        desk.write("study.py", f"# a comment\n{STUDY}\nprint('a plot')"),
        desk.write("helper.py", "def scale(x): return 2*x # a"),
    )
    assert computed(desk) == []
    desk.write("helper.py", "def scale(x): return 3 * x")
    assert len(computed(desk)) == 200
    desk.write("helper.py", "def scale(x): return 2 * x")
    assert computed(desk) == []

    def study(*words):
        return json.loads(desk.penstock("study", *words, "study", "--json").stdout)

    assert (study("show")["results"], study("prune", "--older-than=1d")["deleted"]) == (403, 0)
    assert computed(desk) == []
    assert (study("prune", "--older-than=1ms")["deleted"], len(computed(desk))) == (403, 200)
    assert study("prune", "--all")["freed_bytes"] > 0
    assert "study is not a study directory" in desk.penstock("study", "show", "study", code=3).stderr


@pytest.mark.long
def test_a_study_is_used_by_one_program_and_survives_its_death(desk):
    desk.write("study.py", STUDY), desk.write("helper.py", "def scale(x): return 2 * x")
    hold, environment = desk.write("hold", ""), {**desk.environment, "TMPDIR": str(desk.daemon.folder)}
    with subprocess.Popen([sys.executable, "study.py"], cwd=desk.directory, env=environment) as first:
        try:
            wait_until((desk.directory / "half").exists, "half of the results")
            second = desk.run(sys.executable, "study.py", code=1)
        finally:
            for pid in freeze(first.pid):  # Otherwise a process could react to the death of another.
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
    assert f"is in use by process {first.pid}" in second.stderr
    hold.unlink()
    assert computed(desk) == [*range(100, 200)]


DECLARED = """
import functools, os, sys, penstock
from pathlib import Path

def start(value):
    global START
    START = value

def read(x):
    return x, len(os.environ["DECLARED"]), len(os.environ["LATER"]), Path("data.txt").read_text(), START

def edit():
    os.utime("data.txt", ns=(0, os.stat("data.txt").st_mtime_ns + 1))
    return os.urandom(9)

SIDES = 3
class Shape:
    @functools.cached_property
    def twice(self): return 2

def with_classes():
    class Triangle(Shape):
        sides = SIDES
    return Triangle().twice * Triangle.sides

def same_list():
    shared = []
    for x in range(3):
        shared.append(x)
        yield shared

options = {"env": ["DECLARED"], "files": ["data.txt"], "initializer": start, "initargs": [1]}
with penstock.Executor.local("study", max_workers=1, **options) as executor:
    os.environ["LATER"] = "second-" + "secret"
    assert executor.submit(read, 0).result() == (0, 12, 13, "one", 1)
    Path("data.txt").write_text("other")
    assert executor.submit(read, 0).result()[3] == "other"
    os.environ["DECLARED"] += "!"
    assert executor.submit(read, 0).result()[1] == 13
    assert [*executor.map(sum, same_list())] == [0, 1, 3]
    assert [*executor.map(sum, same_list(), buffersize=1)] == [0, 1, 3]
    first, second, forced, last = ([*executor.map(os.urandom, [9], reuse=it)] for it in (True, True, False, True))
    assert first == second != forced == last
    assert len({*executor.map(os.urandom, [9] * 4, reuse=False)}) == 4
    edited = executor.submit(edit).result()
    assert executor.submit(with_classes).result() == 6
    assert [*executor.map(lambda name: eval(name), ["1"])] == [1]
with penstock.Executor.local("study", max_workers=1, **options) as executor:
    assert executor.submit(read, 0).done()
    assert executor.submit(edit).result() != edited, "a declared file has changed during the first call"
"""


@pytest.mark.long
def test_declared_inputs_count_and_the_values_of_variables_are_not_stored(desk):
    desk.write("data.txt", "one")
    done = desk.python(DECLARED, DECLARED="first-secret")
    assert "<lambda> runs again, because <lambda> uses eval" in done.stderr
    stored = b"".join(path.read_bytes() for path in (desk.directory / "study").rglob("*") if path.is_file())
    assert (b"other" in stored, b"first-secret" in stored, b"second-secret" in stored) == (True, False, False)


CHANGED_LATER = """
import penstock

def start(config):
    global K
    K = config["k"]

def times(x):
    return K * x

class Frame:
    def query(self, text):
        import sys
        return sys._getframe(1).f_globals[text.partition("@")[2]]

def cut():
    return CUT

def queried():
    return Frame().query(QUERY)

config = {"k": 2}
for expected in (4, 10):
    with penstock.Executor.local("study", max_workers=1, initializer=start, initargs=[config]) as executor:
        executor.submit(times, 1).result()
        config["k"] = 5
        assert executor.submit(times, 2).result() == expected
        CUT, QUERY = 1, "a > @CUT"
        assert executor.submit(cut).result() == 1
        CUT = 2
        assert executor.submit(queried).result() == 2
"""


@pytest.mark.long
def test_a_result_is_stored_under_the_values_that_the_worker_had(desk):
    desk.python(CHANGED_LATER)


PRELUDE = """
def report(function):
    import penstock
    with penstock.Executor.local("study", max_workers=1) as executor:
        assert [*executor.map(function, range(3))] == [*map(function, range(3))]
"""


@pytest.mark.long
@pytest.mark.parametrize("edits", [4, 100])
def test_a_study_that_is_edited_at_random_gets_the_results_of_a_plain_run(desk, edits):
    program, is_first = SmallProgram(Random(edits)), True
    for _ in range(edits):
        is_harmless = program.edit() and not is_first
        program.write(desk.directory, PRELUDE)
        done, is_first = desk.run(sys.executable, "-B", "study.py", program.argument), False
        assert not is_harmless or "3 reused" in done.stderr, program.history


@pytest.mark.long
def test_the_benchmark_compares_reuse_with_reading_and_with_joblib(desk):
    del desk.environment["PENSTOCK_ENDPOINT"]
    row = json.loads(desk.penstock("bench", "--cases=reuse", "--messages=50", "--json").stdout)
    assert (row["jobs"], row["over_reading"] > 0, row["over_joblib"] > 0) == (50, True, True)


TRAINING = """
import os, sys, time, penstock

def train(seed):
    job = penstock.current_job()
    first = job.step("prepare", lambda: os.environ["JOB_ID"])
    job.save(runs := [*(job.saved or [seed]), os.environ["JOB_ID"]])
    open(f"saved-{seed}-{runs[-1]}", "w").close()
    if runs[-1] == "edit":
        os.utime("data.txt", ns=(0, 1))
    assert runs[-1] not in ("fail", "edit")
    time.sleep(0 if runs[-1] == "last" else 60)
    return first, *runs

with penstock.Executor.local("study", max_workers=2, files=["data.txt"], reuse=True) as executor:
    print([future.result() for future in [executor.submit(train, seed) for seed in (1, 2)]])
"""


def train(desk, run, program=TRAINING):
    """Run the program, and return its output. If `run` names a signal, send it once both calls have saved."""
    desk.write("study.py", program), desk.write("data.txt", "")
    environment = {**desk.environment, "TMPDIR": str(desk.daemon.folder), "JOB_ID": run}
    words = [sys.executable, "study.py"]
    with subprocess.Popen(words, cwd=desk.directory, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            if run.startswith("SIG"):
                wait_until(lambda: len([*desk.directory.glob(f"saved-*-{run}")]) == 2, "the checkpoints")
                for pid in freeze(process.pid) if run == "SIGKILL" else [process.pid]:
                    with suppress(ProcessLookupError):
                        os.kill(pid, signal.Signals[run])
            return process.communicate(timeout=50)[0].strip()
        finally:
            process.kill()


def test_calls_continue_from_their_checkpoints_over_several_runs(desk):
    runs = ("SIGKILL", "SIGINT", "SIGTERM", "fail")
    for run in runs:
        train(desk, run)
    mapped = TRAINING[: TRAINING.index("print")] + "print([*executor.map(train, (1, 3, 2))])"
    assert train(desk, "last", mapped) == str(
        [("SIGKILL", 1, *runs, "last"), ("last", 3, "last"), ("SIGKILL", 2, *runs, "last")]
    )


@pytest.mark.long
@pytest.mark.parametrize(
    ("run", "old", "new"),
    [
        ("fail", "reuse=True", "reuse=False"),
        ("fail", "reuse=True", "reuse='1ms'"),
        ("fail", "60", "61"),
        ("edit", "", ""),
    ],
)
def test_what_invalidates_a_result_invalidates_a_checkpoint(desk, run, old, new):
    program = TRAINING.replace("(1, 2)", "[1]")
    train(desk, run, program)
    assert train(desk, "last", program.replace(old, new)) == "[('last', 1, 'last')]"


def test_checkpoints_that_later_runs_have_ignored_for_months_are_deleted():
    with Broker() as broker, broker.connect() as client:
        _open_study(broker.endpoints[0])
        old = client.submit("functions", 1)
        broker.advance("100d")
        _open_study(broker.endpoints[0]), _open_study(broker.endpoints[0])
        assert client.job(old.id).status() == "cancelled"
        new = client.submit("functions", 2)
        _open_study(broker.endpoints[0])
        assert (old.status(), new.status()) == ("expired", "cancelled")


EDITED = """
import os, sys, time, penstock
from pathlib import Path

def read(how, program):
    job, data = penstock.current_job(), Path("data.txt")
    if os.environ["JOB_ID"] == "first":
        data.write_text("edited")
        os.kill(int(os.environ[program]), 9)
    if how == "save":
        job.save(job.saved or data.read_text())
    text = job.step("read", data.read_text) if how == "step" else job.saved or data.read_text()
    Path("read").touch()
    assert how == "return" or os.environ["JOB_ID"] == "last"
    return text

os.environ["PID"] = str(os.getpid())
with penstock.Executor.local("study", max_workers=1, files=["data.txt"]) as executor:
    print(repr(executor.submit(read, HOW, "PID").result()))
"""


@pytest.mark.long
@pytest.mark.parametrize("how", ["save", "step", "return"])
def test_what_came_from_an_edited_file_is_not_used_although_the_program_was_killed(desk, how):
    program = EDITED.replace("HOW", repr(how))
    train(desk, "first", program)
    assert (desk.directory / "read").exists()
    assert train(desk, "last", program) == "''"


IDENTITY = """
import collections, os, numpy, penstock

def call():
    job = penstock.current_job()
    found = job.seed, job.step_id("charge")
    if os.environ["JOB_ID"] == "1":
        job.save({"counts": [collections.Counter()]})
    if os.environ["JOB_ID"] == "2":
        assert type(job.saved["counts"][0]) is collections.Counter
    raise ValueError(*found)

seen = []
for run in range(4):
    os.environ["JOB_ID"] = str(run)
    with penstock.Executor.local("study", max_workers=1, reuse=run < 3) as executor:
        seen.append(executor.submit(call).exception().args)
assert seen[0] == seen[1] == seen[2] and not {*seen[0]} & {*seen[3]}, seen
"""


@pytest.mark.long
def test_a_continued_call_keeps_its_seed_its_keys_and_the_classes_of_its_state(desk):
    assert desk.python(IDENTITY).returncode == 0


INTERRUPTED = """
import os, signal, sys, time, penstock

def call(x):
    job, run = penstock.current_job(), os.environ["JOB_ID"]
    open(f"saved-{x}-{run}", "w").close()
    if run == "last":
        return job.saved
    for _ in range(3000):
        time.sleep(0 if (job.ending if x else job.time_left() < 60) else 0.01)
    if x == 0:
        return "returned"
    job.save("saved")
    raise penstock.Interrupted()

signal.signal(signal.SIGINT, signal.default_int_handler)
executor = penstock.Executor.local("study", max_workers=2)
"""
SUBMITS = "print([it.result() for it in [executor.submit(call, x) for x in range(4)]])"
CATCHES = "try: print([*executor.map(call, range(4))])\nexcept KeyboardInterrupt: print(*executor.map(abs, [-7]))"


@pytest.mark.long
@pytest.mark.parametrize(
    ("run", "end"),
    [
        ("SIGINT", f"with executor: {SUBMITS}"),
        ("SIGTERM", f"with executor: {SUBMITS}"),
        ("SIGINT", SUBMITS),
        ("SIGINT", CATCHES),
    ],
    ids=["block", "sigterm", "program", "map"],
)
def test_running_calls_can_save_or_return_after_an_interrupt(desk, run, end):
    assert train(desk, run, INTERRUPTED + end) == ("7" if end == CATCHES else "")
    assert len([*desk.directory.glob("saved-*")]) == 2, "no waiting call has started"
    assert train(desk, "last", INTERRUPTED + end) == "['returned', 'saved', None, None]"


@pytest.mark.long
def test_a_call_that_saves_and_returns_early_is_continued(desk):
    program = INTERRUPTED.replace("raise penstock.Interrupted()", "return 'incomplete'") + SUBMITS
    train(desk, "SIGTERM", program)
    assert train(desk, "last", program) == "['returned', 'saved', None, None]"


@pytest.mark.long
@pytest.mark.parametrize("value", ["'incomplete'", "job.step('a', lambda: 'incomplete')"])
def test_a_call_or_step_without_a_checkpoint_that_returns_early_runs_again(desk, value):
    program = INTERRUPTED.replace('job.save("saved")', f"return {value}").replace("job.saved", "job.step('a', int)")
    train(desk, "SIGTERM", program + SUBMITS)
    assert train(desk, "last", program + SUBMITS) == "['returned', 0, 0, 0]"


@pytest.mark.long
def test_a_step_that_stops_early_is_not_saved_even_as_a_failure(desk):
    catches = "try: job.step('a', lambda: job.ending)\n    except Exception: job.save('failed')"
    program = INTERRUPTED.replace("job.ending if x else ", "").replace('job.save("saved")', catches)
    program = program.replace("job.saved", "job.saved or job.step('a', int)") + SUBMITS
    train(desk, "SIGTERM", program)
    assert train(desk, "last", program) == "['returned', 0, 0, 0]"


GOES_ON = """
import os, signal, sys, time, penstock

def other():
    for _ in range(6000):
        time.sleep(0 if os.path.exists("caught") else 0.01)
    return penstock.current_job().ending

def interrupt(pid):
    os.kill(pid, signal.SIGINT)
    time.sleep(60)

signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    with penstock.Executor.local("study", max_workers=2) as executor:
        futures = [executor.submit(other)]
        try:
            list(executor.map(interrupt, [os.getpid()]))
        except KeyboardInterrupt:
            futures += [executor.submit(time.sleep, 0.1 + n / 100) for n in range(4)]
            open("caught", "w").close()
        sys.exit(0)
finally:
    print([it.result() for it in futures])
"""


@pytest.mark.long
def test_other_calls_survive_an_interrupted_map_and_sys_exit(desk):
    assert desk.python(GOES_ON).stdout.strip() == "[False, None, None, None, None]"


@pytest.mark.long
def test_an_iterator_may_change_the_argument_that_it_has_yielded(desk):
    done = desk.python("""
        import penstock
        def grow(items):
            for item in 1, 2, 3:
                items.append(item)
                yield items
        with penstock.Executor.local("study", max_workers=1) as executor:
            print([*executor.map(sum, grow([]))])
    """)
    assert done.stdout.strip() == "[1, 3, 6]"
