"""State can hold secrets, so a shared pool gets module state and the command line only on request."""

import secrets
import sys

import pytest
from kit.same_answer import files_containing
from upgrade.old_release import LAST, OldRelease

pytestmark = pytest.mark.slow

CONFIG = """
    import sys, threading, time
    K, PASSWORD, SETTINGS = 1, "", {"steps": 10}
    STARTED, LOCK = time.time(), threading.Lock()

    def report(label):
        return [label, K, len(PASSWORD), len(sys.argv[1:])]

    def scale(x):
        with LOCK:
            return K * x
"""
CHANGING = """
    import os, penstock, config
    config.K = 987654
    config.PASSWORD = os.environ["LAB_PASSWORD"]

    with penstock.Executor(queue=QUEUE, {options}) as executor:
        for _ in range(2):
            future = executor.submit(config.report, os.environ["LAB_LABEL"])
            print(future.exception() or future.result()[1:])
"""
POOLS = pytest.mark.parametrize(("allowed", "options"), [("*", "pickled=True"), ("config", "")], ids=["any", "module"])


def start_pool(desk, allowed="*", config=CONFIG):
    desk.write("config.py", config)
    desk.pool("--allow", allowed)


def run(desk, script, *arguments, **variables):
    return desk.run(sys.executable, desk.write("script.py", script), *arguments, **variables)


@pytest.mark.long
@POOLS
def test_changed_state_is_named_in_an_error_and_not_sent(desk, allowed, options):
    start_pool(desk, allowed)
    password, argument, label = (secrets.token_hex(16) for _ in range(3))
    done = run(desk, CHANGING.format(options=options), argument, LAB_PASSWORD=password, LAB_LABEL=label)
    assert done.stdout.count("has other values than this program for config.K, config.PASSWORD") == 2
    for text in (password, argument, "987654", "STARTED", "LOCK"):
        assert text not in done.stdout + done.stderr
    assert files_containing(label.encode(), desk.daemon.folder), "the search cannot read the broker's data"
    for secret in (password, argument):
        assert files_containing(secret.encode(), desk.daemon.folder) == []
        assert files_containing(secret.encode(), desk.directory) == []


@pytest.mark.long
def test_state_is_sent_on_request_and_does_not_reach_the_next_program(desk):
    start_pool(desk)
    done = run(desk, CHANGING.format(options="pickled=True, state=True"), "2.5", LAB_PASSWORD="abc", LAB_LABEL="")
    assert (done.stdout, done.stderr) == ("[987654, 3, 1]\n" * 2, "")
    script = """
        import penstock, config
        with penstock.Executor(queue=QUEUE, pickled=True) as executor:
            print(executor.submit(config.report, "next").result())
    """
    done = run(desk, script)
    assert (done.stdout, done.stderr) == ("['next', 1, 0, 0]\n", "")


def test_the_authkey_is_not_sent_even_on_request(desk):
    start_pool(desk)
    script = """
        import hashlib, multiprocessing, penstock

        def digest():
            return hashlib.sha256(multiprocessing.current_process().authkey).hexdigest()

        with penstock.Executor(queue=QUEUE, pickled=True, state=True) as executor:
            assert executor.submit(digest).result() != digest()
        print(multiprocessing.current_process().authkey.hex())
    """
    authkey = run(desk, script).stdout.strip()
    assert files_containing(bytes.fromhex(authkey), desk.daemon.folder) == []
    assert files_containing(authkey.encode(), desk.daemon.folder) == []


@pytest.mark.long
def test_changes_to_an_imported_object_reach_the_pool_without_a_request(desk):
    start_pool(desk)
    script = """
        import penstock
        from config import SETTINGS
        SETTINGS["steps"] = 500

        def work(x):
            return x * SETTINGS["steps"]

        for options in ({}, {"state": True}):
            with penstock.Executor(queue=QUEUE, pickled=True, **options) as executor:
                print(list(executor.map(work, [1, 2])))
    """
    done = run(desk, script)
    assert (done.stdout, done.stderr) == ("[500, 1000]\n" * 2, "")


@pytest.mark.long
@POOLS
def test_a_script_that_changes_nothing_gets_no_warning(desk, allowed, options):
    start_pool(desk, allowed, CONFIG.replace("len(sys.argv[1:])", "0"))  # Only the script reads the command line.
    script = f"""
        import sys, penstock, config
        with penstock.Executor(queue=QUEUE, {options}) as executor:
            print(list(executor.map(config.scale, range(int(sys.argv[1])))))
    """
    done = run(desk, script, "3")
    assert (done.stdout, done.stderr) == ("[0, 1, 2]\n", "")


@pytest.mark.long
def test_a_pool_of_the_last_release_reseeds_global_generators_that_have_no_seed(desk):
    desk.pool("--allow", "*", program=OldRelease(desk.directory / "old", LAST).program)
    done = desk.python("""
        import random, numpy, penstock

        first = numpy.random.default_rng()
        second = numpy.random.RandomState()
        third = random.Random()
        seeded = numpy.random.default_rng(1)

        def draw():
            return [first.random(), second.random(), third.random(), seeded.random()]

        with penstock.Executor(queue=QUEUE, pickled=True) as executor:
            print([there == here for there, here in zip(executor.submit(draw).result(), draw())])
    """)
    assert done.stdout == "[False, False, False, True]\n"


PER_PROCESS = """
    import os, tempfile
    from pathlib import Path
    from types import SimpleNamespace

    RATE = float(os.environ.get("RATE", 1))
    SETTINGS = SimpleNamespace(pid=os.getpid(), rate=RATE)
    LABEL = f"{RATE}-{os.getpid()}"
    HERE, PREFIX = Path(__file__).parent, "run"
    LOG = HERE / f"{PREFIX}-{os.getpid()}.log"

    def rate(): return RATE
    def setting(): return SETTINGS.rate
    def label(): return LABEL.partition("-")[0]
    def has_own_log(): return bool(PREFIX) and LOG.name == f"run-{os.getpid()}.log"
"""


@pytest.mark.long
def test_a_pool_that_takes_the_state_refuses_only_a_setting_that_it_cannot_replace(desk):
    desk.write("config.py", PER_PROCESS)
    desk.pool("--allow", "*")
    script = """
        import config, penstock

        config.PREFIX = "later"
        with penstock.Executor(queue=QUEUE, pickled=True, state=True) as executor:
            for function in config.has_own_log, config.rate, config.setting, config.label:
                future = executor.submit(function)
                error = future.exception()
                print(error.message.partition(" for ")[2].partition(" (")[0] if error else future.result())
    """
    done = desk.python(script)
    assert (done.stdout.splitlines(), done.stderr) == (["True", "1.0", "1.0", "1.0"], "")
    assert desk.python(script, RATE="3").stdout.splitlines() == ["True", "3.0", "3.0", "config.RATE"]


ORDINARY = """
    import collections, dataclasses, os, platform, random, socket, tempfile, threading, time, uuid
    from random import randrange
    from types import SimpleNamespace

    class Timer:
        def __init__(self, started, laps): self.started, self.laps = started, laps
        def lap(self, name): self.laps.append(name)

    class Log:
        def __init__(self, pid, name): self.pid, self.name = pid, f"{name}-{pid}"

    @dataclasses.dataclass
    class Options:
        pid: int
        rate: int
        level: int = 0

    PATHS = {"cluster": "/scratch"}
    SCRATCH = {"cluster": os.environ.get("SCRATCH")}
    DATA = PATHS.get(platform.node(), "data"), SCRATCH.get(platform.node())
    TIMER = Timer(time.perf_counter(), [])
    LOG = Log(os.getpid(), "run")
    RUN = SimpleNamespace(id=uuid.uuid4().hex, seed=random.randrange(10**9), other=randrange(10**9), rate=2)
    MISC = SimpleNamespace(pid=os.getpid(), lock=threading.Lock(), columns=list({*"abc"}), verbose=False, rate=2)
    SEED = random.randrange(10**9)
    LABEL = f"{SEED}-{uuid.uuid4()}"
    COUNTED = SimpleNamespace(host=socket.gethostname(), rate=1, counts=collections.Counter())
    ITEMS = dict(pid=os.getpid(), rate=1)
    OPTIONS = Options(os.getpid(), 1)

    def prepare():
        PATHS["laptop"] = SCRATCH["laptop"] = "x"
        TIMER.lap("loaded")
        MISC.verbose = True
        COUNTED.rate = ITEMS["rate"] = OPTIONS.rate = OPTIONS.level = 5

    def data(): return DATA[0]
    def lap(): return TIMER.lap("call")
    def has_own_log(): return LOG.name == f"run-{os.getpid()}"
    def rates(): return RUN.rate + MISC.rate
    def has_label(): return bool(LABEL)
    def has_own_pid(): return ITEMS["pid"] == OPTIONS.pid == os.getpid()
    def settings():
        COUNTED.counts["calls"] += 1
        return COUNTED.rate, ITEMS["rate"], OPTIONS.rate + OPTIONS.level, COUNTED.counts["calls"]
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("allowed", "options"),
    [("", ""), ("*", "pickled=True, state=True"), ("*", "pickled=True"), ("config", "")],
    ids=["local", "state", "pickled", "by-name"],
)
def test_ordinary_values_beside_varying_ones_refuse_no_call(desk, allowed, options):
    desk.write("config.py", ORDINARY)
    executor = "Executor.local(max_workers=1)"
    if allowed:
        desk.pool("--allow", allowed)
        executor = f"Executor(queue=QUEUE, {options})"
    takes_state = not allowed or "state" in options

    done = desk.python(f"""
        import config, penstock

        config.prepare()
        with penstock.{executor} as executor:
            functions = [config.data, config.lap, config.has_own_log, config.rates, config.has_label]
            if {takes_state}:
                functions += [config.has_own_pid, config.settings, config.settings]
            for function in functions:
                print(executor.submit(function).result())
    """)
    expected = ["data", "None", "True", "4", "True"]
    if takes_state:
        expected += ["True", "(5, 5, 10, 1)", "(5, 5, 10, 2)"]
    assert done.stdout.splitlines() == expected
    assert allowed or done.stderr == ""


@pytest.mark.long
def test_changes_to_a_cached_object_and_to_the_globals_of_an_imported_task_are_refused(desk):
    config = """
        import functools, threading, types, penstock

        K = 1
        LOCK = threading.Lock()

        @functools.cache
        def settings(): return types.SimpleNamespace(rate=1)
        def rate(): return settings().rate

        @penstock.task(queue="unused")
        def locked():
            with LOCK:
                return K
    """
    start_pool(desk, config=config)
    script = """
        import penstock, config

        def show(function, **options):
            with penstock.Executor(queue=QUEUE, **options) as executor:
                try:
                    print(executor.submit(function).result())
                except penstock.PenstockError as error:
                    print(error)

        show(config.locked.function, pickled=True)
        config.K = 2
        show(config.locked.function, pickled=True)
        config.settings().rate = 3
        show(config.rate)
        show(config.rate, state=True)
    """
    done = run(desk, script)
    unchanged, changed, cached, sent = done.stdout.splitlines()
    assert (unchanged, sent, done.stderr) == ("1", "3", "")
    assert "other values than this program for config.K" in changed
    assert "do not see the change to config.settings().rate" in cached
