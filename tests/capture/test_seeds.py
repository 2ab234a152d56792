"""A seed of the script does not reach MPI ranks or the calls of a study, so calls that rely on it get a warning."""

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
    assert ("the script reads PMI_RANK" in seeded, "random" in seeded) == (True, False)
    assert "all ranks get copies" in unseeded
    assert "noise.own, so separate calls may draw the same" in own
    assert "generator of random, so separate calls may draw the same" in shared
