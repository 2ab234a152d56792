"""Bounds on the costs that can be counted without a clock: modules, interpreters and Python calls.

Each bound is less than 20% above the present number. After an improvement, lower it.
"""

import json
import sys
from pathlib import Path

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401

pytestmark = pytest.mark.slow
# ruff: noqa: F811

COUNTING = str(Path(__file__).parent / "kit" / "counting")
COMMAND = "from penstock.cli.main import run; assert run([{!r}]) == 0"


@pytest.mark.parametrize(
    ("code", "own_max", "all_max"),
    [
        pytest.param("import penstock; penstock.connect().close()", 180, 350, id="client"),
        pytest.param("import penstock.compute.rank.worker_process", 170, 320, id="worker"),
        pytest.param("from penstock import Executor", 70, 197, id="before a private broker starts"),
        pytest.param(COMMAND.format("--help"), 29, 148, id="help"),
        pytest.param(COMMAND.format("status"), 200, 385, id="status"),
    ],
)
def test_a_process_imports_a_bounded_number_of_modules(desk, code, own_max, all_max):
    listing = "print(*{getattr(it, '__name__', '') for name, it in sys.modules.items() if name not in before})"
    done = desk.run(sys.executable, "-c", f"import sys; before = {{*sys.modules}}; {code}; {listing}")
    names = done.stdout.splitlines()[-1].split()
    own = [name for name in names if name.startswith("penstock")]
    assert 0 < len(own) <= own_max
    assert len(names) <= all_max


LOCAL = """
    import penstock
    with penstock.Executor.local(max_workers=3) as executor:
        assert executor.submit(abs, -1).result() == 1
"""
UP = """
    import json, penstock, subprocess, sys
    words = "-m penstock --json up --no-web --ranks=3 --tasks=tiny --listen=tcp://127.0.0.1:*".split()
    with subprocess.Popen([sys.executable, *words], stdout=subprocess.PIPE) as up:
        try:
            with penstock.connect(json.loads(up.stdout.readline())["endpoint"]) as client:
                assert client.submit("tiny", {}).result(60) == 1
        finally:
            up.terminate()
"""


@pytest.mark.parametrize("script", [LOCAL, UP], ids=["local", "up"])
def test_a_start_launches_one_interpreter(desk, tmp_path, script):
    desk.write("tiny.py", "import penstock\n@penstock.task(queue='tiny')\ndef one(): return 1")
    desk.python(script, PYTHONPATH=COUNTING, COUNTS=str(tmp_path))
    assert len([*tmp_path.glob("started-*")]) == 2  # The other interpreter runs the script.


CALLS = """
    import json, os, signal, sys, time
    import penstock, psutil

    def take_count(pid):
        profile = sys.getprofile()
        sys.setprofile(None)
        for _ in range(60_000):
            if os.path.islink(path := f"calls-{pid}"):
                break
            time.sleep(0.001)
        count = int(os.readlink(path))
        os.unlink(path)
        sys.setprofile(profile)
        return count

    with penstock.Executor.local(max_workers=1) as executor:
        worker = psutil.Process(executor.submit(os.getpid).result())
        (broker,) = {*worker.parent().parent().children()} - {worker.parent()}
        pids = {"client": os.getpid(), "broker": broker.pid, "supervisor": worker.ppid(), "worker": worker.pid}
        counts = {name: [] for name in pids}
        for number in range(150):
            assert executor.submit(abs, -number).result() == number
            for pid in pids.values():
                os.kill(pid, signal.SIGRTMAX)
            for name, pid in pids.items():
                counts[name].append(take_count(pid))
    # Timers add calls to some of the jobs, and to most of them on a busy machine. The very lowest counts may lack
    # calls that came after the signal.
    print(json.dumps({name: sorted(each)[2] for name, each in counts.items()}))
"""


def test_a_tiny_job_takes_a_bounded_number_of_calls_in_each_process(desk, tmp_path):
    counts = json.loads(desk.python(CALLS, PYTHONPATH=COUNTING, COUNTS=str(tmp_path)).stdout)
    bounds = {"client": 315, "broker": 820, "supervisor": 790, "worker": 150}
    assert all(bound // 2 < counts[name] <= bound for name, bound in bounds.items()), counts


STUDY = """
    import json, sys
    import numpy, penstock
    from penstock.client.session.request import Request

    SETTINGS = {"scale": 2}

    def simulate(seed):
        return int(numpy.prod([seed, SETTINGS["scale"]]))

    def count(frame, event, argument):
        if event == "call":
            codes.append(frame.f_code)

    costs = []
    with penstock.Executor.local("study", max_workers=1) as executor:
        for seed in range(50):
            codes = []
            sys.setprofile(count)
            future = executor.submit(simulate, seed)
            sys.setprofile(None)
            assert future.result() == 2 * seed
            costs.append((len(codes), codes.count(Request.__init__.__code__)))
    print(json.dumps(min(costs)))  # Timers add scans of the modules and of the state to some of the calls.
"""


def test_submit_in_a_study_takes_a_bounded_number_of_calls_and_requests(desk):
    for kind, bound in {"new": 950, "reused": 690}.items():
        calls, requests = json.loads(desk.python(STUDY).stdout)
        assert bound // 2 < calls <= bound, kind
        assert requests == 2, kind  # The lookup, and then the job or the result.
