"""Lists and tables name the function and the parameters of a call, and counts say what became of the calls."""

import pickle
from dataclasses import dataclass, field
from functools import cache, partial, update_wrapper, wraps
from pathlib import Path

import numpy
import pytest

from penstock.client.types.calls import parse_called
from penstock.client.types.pickle_literals import literal_of
from penstock.executor.descriptions import describe


class Silent:
    def __repr__(self):
        raise AssertionError("nothing may call this")

    def __call__(self, x, y=0, *rest): ...


@dataclass
class Login:
    user: str
    password: str = field(repr=False)


def test_a_call_is_described_without_running_the_code_of_its_objects():
    inner = {"user.user": "a", "password.n": 1}
    for function, args, expected in [
        (Silent(), [Silent(), [Silent()], 3], ("Silent(x=<Silent>, y=[<Silent>], 3)", {"args.2": 3})),
        (
            partial(Silent().__call__, Path("a")),
            [2**70],
            (f"__call__(x='a', y='{2**70}')", {"x": "a", "y": f"{2**70}"}),
        ),
        (Login, [Login("a", "b"), {"n": 1}], ("Login(user=Login(user='a'), password={'n': 1})", inner)),
        (abs, ["x" * 2_000], (f"abs('{'x' * 56}...)", {})),
    ]:
        assert parse_called({"called": [describe(function, args, {}, 0), None]}) == expected


def test_an_argument_that_a_decorator_supplies_does_not_shift_the_names():
    def solve(session, x, y=0):
        return {"x": x, "y": y}

    session = Silent()

    @wraps(solve)
    def with_session(*args, **kwargs):
        return solve(session, *args, **kwargs)

    @wraps(with_session)
    def logged(*args):
        return with_session(*args)

    for function in with_session, logged:
        assert parse_called({"called": [describe(function, [1, 2], {}, 0), None]}) == (
            "solve(x=1, y=2)",
            function(1, 2),
        )


@pytest.mark.parametrize(
    ("body", "has_names"),
    [
        ("return solve(*args[1:], **kwargs)", False),
        ("return solve(*reversed(args), **kwargs)", False),
        ("return solve(args[1], args[0])", False),
        ("return solve(**kwargs)", False),
        ("return solve(*fixed, *args, **kwargs)", False),
        ("first, *args = args; return solve(*args, **kwargs)", False),
        ("args = args[::-1]; return solve(*args, **kwargs)", False),
        ("return partial(solve, *args[1:], **kwargs)()", False),
        ("return solve(*args[1:]) if args[0] else solve(*args)", False),
        ("assert args[0] > 0; return solve(*args, **kwargs)", True),
        ("kwargs = dict(kwargs, z=3); return solve(*args, **kwargs)", True),
        ("return partial(solve, *args, **kwargs)()", True),
    ],
)
def test_arguments_get_no_wrong_names_from_a_decorator_that_moves_them(body, has_names):
    def solve(x=0, y=0, z=0):
        return {"x": x, "y": y}

    names = {"solve": solve, "partial": partial, "fixed": [7]}
    exec(f"def wrapper(*args, **kwargs): {body}", names)
    function = wraps(solve)(names["wrapper"])
    assert (function(1, 2) == solve(1, 2)) == has_names
    _, parameters = parse_called({"called": [describe(function, [1, 2], {}, 0), None]})
    assert parameters == (function(1, 2) if has_names else {"args.0": 1, "args.1": 2})


def test_a_decorator_may_be_an_object():
    def solve(x, y, z=0):
        return {"x": x, "y": y, "z": z}

    class Passes(Silent):
        __hash__ = None

        def __init__(self, function):
            update_wrapper(self, function)
            self.function = function

        def __call__(self, *args, **kwargs):
            return self.function(*args, **kwargs)

    class Supplies(Passes):
        def __call__(self, *args, **kwargs):
            return self.function("session", *args, **kwargs)

    class Consumes(Passes):
        def __call__(self, seed, *args, **kwargs):
            return self.function(*args, **kwargs)

    class Delegates(Passes):
        def __call__(self, *args, **kwargs):
            return self.run(*args, **kwargs)

        def run(self, *args, **kwargs):
            return self.function("session", *args, **kwargs)

    def timed(function):
        return wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

    for function, expected in [
        (Passes(solve), {"x": 1, "y": 2}),
        (timed(cache(solve)), {"x": 1, "y": 2}),
        (Supplies(solve), {"y": 1, "z": 2}),
        (timed(Supplies(solve)), {"y": 1, "z": 2}),
        (Consumes(solve), {"seed": 1, "args.1": 2}),
        (Delegates(solve), {"args.0": 1, "args.1": 2}),
    ]:
        assert parse_called({"called": [describe(function, [1, 2], {}, 0), None]})[1] == expected


@pytest.mark.parametrize("header", [b"", b"\x01", b"\x93\x01\x02\x03", b"\x93\xa1f\x81\x01\x90\xc0"])
def test_an_invalid_description_is_ignored(header):
    assert parse_called({"called": [header, b"\xc1"]}) == (None, None)


def test_the_literals_of_a_pickle_equal_what_pickle_loads():
    plain = [None, True, -5, 300, 2**70, 0.1, "é" * 300, (), numpy.float32(0.1), numpy.int8(-3), numpy.True_]
    for value in (*plain, (*plain, *plain), {"a": numpy.float64(2), "b": {"c": numpy.float64(3)}}):
        assert literal_of(data := pickle.dumps(value, 5)) == pickle.loads(data)
    found = literal_of(pickle.dumps((Login("a", "b"), [1, 2], numpy.ones(3), {4}, numpy.datetime64(1, "s"), 7), 5))
    assert [it for it in found if isinstance(it, int | float | str | dict | tuple)] == [7]


@pytest.mark.long
@pytest.mark.slow
def test_calls_on_a_shared_broker_can_be_read_and_filtered(desk):
    desk.write("model.py", "def add(x, y=0, extra=None): return x + y")
    desk.pool("--allow=*")
    desk.python("""
        import functools, penstock, model

        for options in {"pickled": False}, {"pickled": True, "pickled_results": True}:
            with penstock.Executor(queue=QUEUE, **options) as executor:
                assert [*executor.map(functools.partial(model.add, 1), [2, 0.5])] == [3, 1.5]
                for size in 5_000, 50_000, 50_000, 2_000_000:
                    executor.submit(model.add, size, extra=bytes(size)).result()
                executor.submit(abs, -4).result()
    """)
    rows = desk.client.search_jobs(desk.queue, task="add", newest=False).jobs
    large = [{"x": size} for size in (5_000, 50_000, 50_000, 2_000_000)]
    assert [row.parameters for row in rows] == 2 * [{"x": 1, "y": 2}, {"x": 1, "y": 0.5}, *large]
    assert [desk.client.job(row.id).describe().call for row in rows] == [row.call for row in rows]
    assert [row.call for row in desk.client.search_jobs(desk.queue, task="abs").jobs] == 2 * ["abs(-4)"]
    assert "lack some arguments" in desk.penstock("job", "result", f"{desk.queue}/0-3", "--csv", "-").stderr
    assert all(row.task.startswith("penstock.") for row in rows)


@pytest.mark.slow
def test_a_loop_of_maps_prints_its_first_line_and_a_total(desk):
    printed = desk.python("""
        import penstock

        with penstock.Executor.local("study", max_workers=1) as executor:
            for generation in range(20):
                min(executor.map(abs, [generation, generation + 0.5]))
    """).stderr
    assert printed == "penstock: abs: 0 reused, 2 to run\npenstock: abs: 0 reused, 40 run in total\n"


@pytest.mark.long
@pytest.mark.slow
def test_a_dropped_checkpoint_is_explained(desk):
    script = """
        import pathlib, penstock

        def solve():
            penstock.current_job().save(pathlib.Path("input.txt").read_text())
            raise ValueError

        with penstock.Executor.local("study", max_workers=1) as executor:
            assert isinstance(executor.submit(solve).exception(), ValueError)
    """
    desk.write("input.txt", "a")
    assert "dropped" not in desk.python(script).stderr
    desk.write("input.txt", "bb")
    assert "input.txt" in desk.python(script).stderr.partition("a checkpoint was dropped")[2]
