"""A worker notices each call that draws from a global generator, and a program knows which of them it has seeded."""

import random

import numpy
import pytest

from penstock.capture.state import seeds

WATCHING = """
    import copy, ctypes, pickle, random, sys, types
    from contextlib import closing
    from penstock.capture.state.draws import DrawWatch

    def drawn(source):
        with closing(DrawWatch()) as watch:
            exec(source, globals())
            return watch.list_drawn()
"""


@pytest.mark.slow
def test_only_a_draw_before_a_seed_counts(desk):
    script = """
    assert drawn("import numpy.random") == []
    for module, normal in ("random", "gauss"), ("numpy.random", "normal"):
        package = [module.partition(".")[0]]
        for source, expected in [
            ("M.random()", package), ("pass", []), ("M.seed(1); M.random()", []), ("M.seed(1); M.random()", []),
            ("M.N()", package), ("M.N()", package),  # The second number was computed with the first.
            ("M.random(); M.seed(1)", package), ("M.seed(); M.random()", []),
        ]:
            assert drawn(source.replace("M.N", f"M.{normal}").replace("M", module)) == expected, (module, source)
    assert drawn("numpy.random.RandomState(1).rand(), random.Random(1).random()") == []

    with closing(DrawWatch()) as concurrent:
        drawn("random.seed(1)")
        random.random()
        assert concurrent.list_drawn() == ["random"]
    """
    desk.python(WATCHING + script)


@pytest.mark.slow
def test_watched_generators_keep_their_numbers_and_their_pickles(desk):
    script = """
    import numpy
    numpy.random.seed(1), random.seed(1)
    controls = numpy.random.RandomState(1), random.Random(1)
    assert numpy.random.normal() == controls[0].normal()
    assert drawn("pass") == []
    assert (numpy.random.normal(), random.random()) == (controls[0].normal(), controls[1].random())

    for generator in numpy.random.mtrand._rand, random._inst:
        assert b"penstock" not in pickle.dumps(generator)
        assert pickle.loads(pickle.dumps(generator)).random() == copy.deepcopy(generator).random() == generator.random()
    numpy.random.seed(2)
    assert numpy.random.rand() == numpy.random.RandomState(2).rand()
    """
    desk.python(WATCHING + script)


@pytest.mark.slow
def test_a_generator_that_only_shows_its_latest_seed_is_watched(desk):
    fake = """
        import ctypes, types
        state = (ctypes.c_uint64 * 2)(2**40, 0)
        tensor = types.SimpleNamespace(data_ptr=lambda: ctypes.addressof(state), numel=lambda: 16)
        default_generator = types.SimpleNamespace(initial_seed=lambda: state[0], get_state=lambda: tensor)
        def manual_seed(seed): state[:] = seed, 0
        def rand(): state[1] += 1
    """
    desk.write("torch.py", fake)
    script = """
    sources = "import torch; torch.rand()", "pass", "torch.manual_seed(1); torch.rand()", "torch.rand()"
    assert [*map(drawn, sources)] == [["torch"], [], [], ["torch"]]
    """
    desk.python(WATCHING + script)


@pytest.mark.parametrize("seed", [None, 0, 42, 2**128 + 1, 1.5, "experiment"])
def test_an_unused_generator_of_python_shows_whether_it_has_a_seed(monkeypatch, seed):
    monkeypatch.setattr(seeds, "find_call_time", lambda pattern: seeds.LATER if seed is None else seeds.NEVER)
    assert seeds._is_seeded("random", random.Random(seed)) == (seed is not None)


@pytest.mark.parametrize(
    ("source", "packages"),
    [
        ("def simulate(seed): pass", []),
        ("numpy.random.seed(1)", []),  # NumPy's generator would show that itself.
        ("random.seed(1)", ["random"]),
        ("from random import seed as start", ["random"]),
        ("numpy.random.set_state(state)", ["numpy"]),
    ],
)
def test_the_sources_decide_for_a_used_generator(monkeypatch, source, packages):
    monkeypatch.setattr(seeds, "script_texts", lambda: [source])
    monkeypatch.setattr(seeds, "find_user_modules", dict)
    monkeypatch.setattr(seeds, "_search_sources", seeds._search_sources.__wrapped__)
    generators = {"random": random.Random(), "numpy": numpy.random.RandomState()}
    generators["random"].random()
    assert [package for package in generators if seeds._is_seeded(package, generators[package])] == packages
