"""A seed of the script is an input of the calls that draw. They do not get it, so they cause a warning too."""

import json
from itertools import pairwise

import pytest

pytestmark = pytest.mark.slow

MODEL = """
    import random, numpy as np

    own = random.Random(0)

    def prepare(seed):
        np.random.seed(seed), random.seed(seed), own.seed(seed)

    def with_numpy(): return int(np.random.randint(10**9))
    def with_python(): return random.gauss()
    def with_own(): return own.random()
    def seeded(): return prepare(7), with_numpy(), with_python()
"""
SCRIPT = """
    import model, penstock

    def main():
        model.prepare({seed})
        with penstock.Executor.local({options}, max_workers=2) as executor:
            print(executor.submit(model.seeded).result())
            for each in (model.with_numpy, model.with_python, model.with_own, int):
                executor.submit(each).result()

    main()
"""


def warned(done):
    return sorted(line.partition(" draws from ")[0].split()[-1] for line in done.stderr.splitlines() if "draws" in line)


@pytest.mark.long
@pytest.mark.parametrize(("options", "seeds"), [("'study'", [1, 2]), ("ranks=2", [1])], ids=["study", "mpi"])
def test_only_the_calls_that_rely_on_the_seed_of_the_script_get_a_warning(desk, options, seeds):
    desk.write("model.py", MODEL)
    control = desk.python("import model; print(model.seeded())")
    for seed in seeds:
        done = desk.python(SCRIPT.format(seed=seed, options=options))
        assert (done.stdout, warned(done)) == (control.stdout, ["with_numpy", "with_python"]), done.stderr
        assert "the script's state of the random generator in model.own" in done.stderr


@pytest.mark.long
def test_a_seed_on_import_gets_a_warning_only_if_the_workers_do_not_repeat_it(desk):
    desk.write("settings.py", "import numpy\nnumpy.random.seed(3)\ndef inside(): return numpy.random.rand()")
    script = """
        import numpy, penstock, settings

        assert settings.inside  # Workers would repeat an import that the script does not use.
        def outside(): return numpy.random.rand()

        with penstock.Executor.local("study", max_workers=1) as executor:
            print(executor.submit({}).result())
    """
    done, control = (
        desk.python(script.format("settings.inside")),
        desk.python("import settings; print(settings.inside())"),
    )
    assert (done.stdout, warned(done)) == (control.stdout, [])
    assert warned(desk.python(script.format("outside"))) == ["outside"]
    assert warned(desk.python(script.format("numpy.random.seed(4) or settings.inside"))) == ["inside"]


@pytest.mark.long
def test_mpi_calls_get_warnings_if_their_ranks_or_calls_may_draw_the_same_numbers(desk):
    desk.write(
        "noise.py",
        """
        import random

        random.seed(1)
        own = random.Random(2)
        def with_own(): return own.random()
        def with_global(): return random.random()
    """,
    )
    done = desk.python("""
        import os, sys, noise, numpy, penstock

        with penstock.Executor.local(ranks=2) as executor:
            for call in (
                (len, [numpy.random.default_rng(1)]), (len, [numpy.random.default_rng()]),
                (noise.with_own,), (noise.with_global,),
            ):
                executor.submit(*call).result()
                print("next", file=sys.stderr)
        rank = int(os.environ.get("PMI_RANK", 0))
    """)
    seeded, unseeded, own, shared, _ = done.stderr.split("next\n")
    assert ("PMI_RANK" in seeded, "random" in seeded) == (True, False)
    assert "all ranks get copies" in unseeded
    assert "noise.own, so separate calls may draw the same" in own
    assert "generator of random, so separate calls may draw the same" in shared


SAMPLES = """
    import json, os, random, uuid, numpy, penstock

    def with_python(x): return f"{random.random()}"
    def with_numpy(x): return f"{numpy.random.normal()}"
    def seeding(x): return f"{random.seed(x), numpy.random.seed(x), with_python(x), with_numpy(x), uuid.uuid4()}"
    def steady(x): return f"{uuid.uuid4()}"

    def main():
        if seed := os.environ["SEED"]:
            random.seed(int(seed)), numpy.random.seed(int(seed))
        with EXECUTOR as executor:
            functions = seeding, with_python, with_numpy, steady
            print(json.dumps({function.__name__: [*executor.map(function, range(4))] for function in functions}))

    main()
"""


def count_reused(first, second):
    return {name: len({*first[name]} & {*second[name]}) for name in first}


@pytest.mark.long
@pytest.mark.parametrize("is_shared", [False, True], ids=["study", "shared"])
def test_another_seed_repeats_exactly_the_calls_that_draw(desk, is_shared):
    executor = "penstock.Executor.local('study', max_workers=1)"
    if is_shared:
        desk.pool("--allow", "*")
        executor = "penstock.Executor(queue=QUEUE, pickled=True, reuse=True)"
    script = SAMPLES.replace("EXECUTOR", executor)
    runs = [json.loads(desk.python(script, SEED=seed).stdout) for seed in ("", "1", "2", "", "1")]

    for earlier, later in pairwise(runs):
        assert count_reused(earlier, later) == {
            "seeding": 4,
            "with_python": 0,
            "with_numpy": 0,
            "steady": 4,
        }
    assert runs[3:] == runs[:2]


@pytest.mark.long
def test_a_sweep_that_draws_its_arguments_and_loops_over_seeds_is_reused(desk):
    script = """
        import os, random, penstock

        def noisy(x): return random.random()

        with penstock.Executor.local("study", max_workers=1) as executor:
            for seed in range(3):
                random.seed(seed)
                print(executor.submit(noisy, 0).result())
            for _ in range(int(os.environ["POINTS"])):
                print(executor.submit(noisy, random.random()).result())
    """
    first, second = (desk.python(script, POINTS=points).stdout.split() for points in "23")
    assert (len({*second}), second[:-1]) == (6, first)


@pytest.mark.long
def test_draws_of_the_initializer_count_for_all_calls_unless_it_seeds(desk):
    script = """
        import os, random, uuid, penstock

        def draw(): os.noise = random.random()
        def start(): random.seed(7), random.random()
        def work(): return uuid.uuid4()

        random.seed(int(os.environ["SEED"]))
        for initializer in draw, start:
            with penstock.Executor.local("study", max_workers=1, initializer=initializer) as executor:
                print(executor.submit(work).result())
    """
    first, second = (desk.python(script, SEED=seed).stdout.split() for seed in "12")
    assert (first[0] == second[0], first[1] == second[1]) == (False, True)


@pytest.mark.long
def test_a_task_joins_and_reuses_only_the_jobs_of_its_own_seed(desk):
    tasks = """
        import penstock
        from random import gauss

        @penstock.task(queue=QUEUE, reuse=True)
        def noisy(): return gauss()
    """
    desk.write("noise.py", tasks)
    script = """
        import os, random, noise, penstock

        with penstock.connect() as client:
            for seed in 1, 2, 1, 2:
                random.seed(seed)
                job = noise.noisy.submit(client)
                print(job.offset)
                if os.environ["WAITS"]:
                    job.result()
    """
    assert desk.python(script, WAITS="").stdout.split() == ["0", "1", "0", "1"]
    desk.pool("--tasks=noise", queue=False)
    for _ in range(2):
        assert desk.python(script, WAITS="1").stdout.split() == ["0", "1", "0", "1"]
