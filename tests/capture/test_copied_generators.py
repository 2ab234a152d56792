"""No two calls return the same random numbers from copies of a global generator."""

import json

import pytest

pytestmark = pytest.mark.slow

MODEL = """
import functools, os, random, time, numpy
{setup}

def draw(index):
    open(f"worker-{{os.getpid()}}", "w").close()
    for _ in range(6_000):
        if sum(name.startswith("worker-") for name in os.listdir()) < 2:
            time.sleep(0.01)
    return float({expression})
"""
SCRIPT = """
import json, penstock
with penstock.{executor} as executor:
    futures = [executor.submit(draw, index) for index in range(6)]
    print(json.dumps([str(future.exception()) if future.exception() else future.result() for future in futures]))
"""
LOCAL = "Executor.local(max_workers=2)"
SEEDED = "rng = numpy.random.default_rng(42)"
ON_IMPORT = "numpy.random.seed(1)\nrandom.seed(1)"
HELPER = "rng = random.Random(1)\ndef reseed(generator, seed):\n    generator.seed(seed)"
CACHED_BY_CALLER = "def make():\n    return {}.random()\n@functools.cache\ndef load():\n    return make()"
CACHED = f"{SEEDED}\n@functools.cache\ndef make_weight():\n    return rng.random()"


def run(desk, setup, expression="rng.random()", executor=LOCAL, is_module=False):
    """Return the results and the errors of six calls, of which each of two workers runs at least one."""
    model = MODEL.format(setup=setup, expression=expression)
    if is_module:
        desk.write("model.py", model)
        model = "from model import draw"
    outcomes = json.loads(desk.python(model + SCRIPT.format(executor=executor)).stdout)
    return [it for it in outcomes if type(it) is float], [it for it in outcomes if type(it) is str]


def assert_repetitions_fail(results, errors):
    assert results
    assert len(set(results)) == len(results)
    assert errors
    assert all("copies of the generator" in error for error in errors), errors


@pytest.mark.long
@pytest.mark.parametrize(
    ("setup", "is_module"),
    [
        (SEEDED, False),
        pytest.param(SEEDED, True, marks=pytest.mark.long),
        pytest.param("rng = random.Random(); rng.seed(1)", False, marks=pytest.mark.long),
        pytest.param("rng = numpy.random.RandomState(1)", True, marks=pytest.mark.long),
    ],
)
def test_only_one_worker_may_draw_from_a_seeded_generator(desk, setup, is_module):
    assert_repetitions_fail(*run(desk, setup, is_module=is_module))


@pytest.mark.long
@pytest.mark.parametrize(
    ("setup", "expression"),
    [
        (f"{SEEDED}\nimport types\nargs = types.SimpleNamespace(seed=0)", "rng.random() + args.seed"),
        ("rng = random.Random(1)\ndef reset():\n    rng.seed(1)", "random.seed(index) or rng.random()"),
        ("rngs = {'noise': random.Random(1)}", "rngs['noise'].random()"),
        ("def sample(rng=random.Random(1)):\n    return rng.random()", "sample()"),
        (SEEDED, "rng.spawn(1)[0].random()"),
        (ON_IMPORT, "numpy.random.rand()"),
        (ON_IMPORT, "numpy.random.seed(index) if index < 0 else numpy.random.rand()"),
    ],
    ids=["reads a seed", "seeds elsewhere", "item", "default", "spawn", "global", "optional seed"],
)
def test_other_repetitions_fail_too(desk, setup, expression):
    assert_repetitions_fail(*run(desk, setup, expression, is_module=True))


@pytest.mark.long
def test_a_shared_pool_refuses_the_repetitions_of_each_program(desk):
    desk.write("model.py", MODEL.format(setup=SEEDED, expression="rng.random()"))
    desk.pool("--allow=model", "--ranks=2")
    for _ in range(2):
        assert_repetitions_fail(*run(desk, SEEDED, executor="Executor(queue=QUEUE)", is_module=True))
        for marker in desk.directory.glob("worker-*"):
            marker.unlink()


@pytest.mark.long
@pytest.mark.parametrize(
    ("setup", "expression", "count"),
    [
        ("rng = numpy.random.default_rng()", "rng.random()", 6),
        ("rng = random.Random()", "rng.random()", 6),
        ("rng = random.Random(1)", "rng.seed(index) or rng.random()", 6),
        (SEEDED, "numpy.random.default_rng([42, index]).random() + (rng is None)", 6),
        (HELPER, "reseed(rng, index) or rng.random()", 6),
        (CACHED, "make_weight()", 1),
        (ON_IMPORT, "random.random()", 6),
        (ON_IMPORT, "numpy.random.seed(index) or numpy.random.rand()", 6),
        (f"{ON_IMPORT}\nfrom numpy.random import seed as start", "start(index) or numpy.random.rand()", 6),
        (ON_IMPORT, "numpy.random.default_rng(index).random()", 6),
    ],
    ids=[
        "no seed",
        "no seed in Python",
        "seeded by the call",
        "unused",
        "seeded by a helper",
        "fills a cache",
        "global of Python",
        "global seeded by the call",
        "global seeded unseen",
        "global unused",
    ],
)
@pytest.mark.parametrize("is_module", [False, True])
def test_calls_that_repeat_nothing_by_mistake_succeed(desk, setup, expression, count, is_module):
    results, errors = run(desk, setup, expression, is_module=is_module)
    assert (len(results), len(set(results)), errors) == (6, count, [])


@pytest.mark.long
@pytest.mark.parametrize("package", ["random", "numpy.random"])
def test_data_that_a_module_caches_through_a_helper_is_the_same_in_all_workers(desk, package):
    results, errors = run(desk, f"{ON_IMPORT}\n{CACHED_BY_CALLER.format(package)}", "load()", is_module=True)
    assert (len(results), len(set(results)), errors) == (6, 1, [])


@pytest.mark.long
@pytest.mark.parametrize("source", ["rng", "numpy.random", "random"])
def test_a_function_that_only_counts_in_a_global_has_no_cache(desk, source):
    counter = f"count = 0\ndef step():\n    global count\n    count += 1\n    return {source}.random()"
    model = MODEL.format(setup=f"{SEEDED}\n{ON_IMPORT}\n{counter}", expression="time.sleep(0.5) or step()")
    desk.write("model.py", model)
    outcomes = json.loads(desk.python("from model import draw" + SCRIPT.format(executor=LOCAL)).stdout)
    assert any("copies of the generator" in str(outcome) for outcome in outcomes), outcomes


@pytest.mark.long
def test_calls_may_fill_two_caches_one_after_the_other(desk):
    setup = f"{CACHED}\n@functools.cache\ndef make_bias():\n    return rng.random()"
    expression = "time.sleep(0.5) or make_weight() + (make_bias() if index >= 2 else 0)"
    results, errors = run(desk, setup, expression, is_module=True)
    assert (len(results), len(set(results)), errors) == (6, 2, [])


LAZY = "DATA = None\ndef load():\n    global DATA\n    if DATA is None:\n        DATA = {}.random()\n    return DATA"


@pytest.mark.parametrize(
    ("setup", "expression"),
    [
        (CACHED_BY_CALLER.format("numpy.random"), "load()"),
        pytest.param(CACHED_BY_CALLER.format("random"), "load()", marks=pytest.mark.long),
        pytest.param(
            CACHED_BY_CALLER.format("numpy.random"), "numpy.random.rand() * 0 + load()", marks=pytest.mark.long
        ),
        pytest.param(LAZY.format("numpy.random"), "load()", marks=pytest.mark.long),
    ],
    ids=["NumPy", "Python", "the call draws too", "global"],
)
def test_no_call_uses_other_cached_data_after_the_seed_of_a_script(desk, setup, expression):
    results, errors = run(desk, f"{ON_IMPORT}\n{setup}", expression)
    assert len(set(results)) == 1
    assert errors
    assert all("load() keeps random data" in error for error in errors), errors


@pytest.mark.long
@pytest.mark.parametrize(
    ("setup", "count"),
    [
        (f"{ON_IMPORT}\n@functools.cache\ndef load():\n    return numpy.random.default_rng(42).random()", 1),
        (f"{ON_IMPORT}\n@functools.cache\ndef load():\n    numpy.random.seed(2)\n    return numpy.random.rand()", 1),
        (f"{ON_IMPORT}\n@functools.cache\ndef load():\n    return 5", 1),
        (f"{ON_IMPORT}\n@functools.cache\ndef load():\n    return 5 if os.getpid() else numpy.random.rand()", 1),
        (f"{ON_IMPORT}\nDATA = None\ndef load():\n    global DATA\n    DATA = numpy.random.rand()\n    return DATA", 6),
        (CACHED_BY_CALLER.format("numpy.random"), 2),
    ],
    ids=["own generator", "own seed", "not random", "other branch", "always assigned", "no seed"],
)
def test_other_caches_are_left_alone(desk, setup, count):
    results, errors = run(desk, setup, "numpy.random.rand() * 0 + load()")
    assert (len(results), len(set(results)), errors) == (6, count, [])
