"""Bytecode is loaded only by the Python that has compiled it."""

import argparse
import inspect
import io
import marshal
import pickle
import sys
from pathlib import Path

import cloudpickle
import pytest

from penstock import InvalidArgument
from penstock.capture.objects import bytecode, old_bytecode
from penstock.capture.objects.pickling import dump_result
from penstock.client.types.job_errors import rebuild_exception
from penstock.executor.futures.old_slots import load_result
from penstock.protocol.pythons import PYTHON
from penstock.protocol.values import pack
from penstock.sources.modules import codes_in

THIS_PYTHON = "Python {}.{}".format(*sys.version_info)
MISMATCH = f"pickled by Python 3.99, and this process runs {THIS_PYTHON}"


def make_closure(args, zero=0):
    return lambda x=1: x + args + zero


def dump_as_other_python(value):
    return b"".join(dump_result(value)).replace(PYTHON.encode(), b"cpython-399")


@pytest.mark.parametrize("load", [pickle.loads, load_result, lambda data: load_result(io.BytesIO(data))])
@pytest.mark.parametrize("dump", [cloudpickle.dumps, lambda value: b"".join(dump_result(value))])
def test_a_function_of_this_python_runs_with_or_without_its_label(dump, load):
    assert load(dump(make_closure(2)))(3) == 5


@pytest.mark.parametrize("load", [load_result, lambda data: load_result(io.BytesIO(data))])
def test_a_result_of_another_python_keeps_its_data_and_its_functions_raise(load):
    result = load(dump_as_other_python({"score": 0.5, "closure": make_closure(2), "plain": lambda: 1}))
    assert result["score"] == 0.5
    assert inspect.getclosurevars(result["closure"]).nonlocals == {"args": 2, "zero": 0}
    for name in ("closure", "plain"):
        with pytest.raises(InvalidArgument, match=MISMATCH):
            result[name]()


def test_a_function_in_an_exception_of_another_python_raises():
    error = rebuild_exception(pack({"pickle": dump_as_other_python(ValueError(make_closure(2)))}), bytecode.loads)
    with pytest.raises(InvalidArgument, match=MISMATCH):
        error.args[0]()


class Nesting:
    """An object that pickles its function by itself, as those of Numba and joblib do."""

    def __init__(self, data):
        self.data = data

    def __reduce__(self):
        return load_nested, (self.data,)


def load_nested(data):
    return cloudpickle.loads(data)


@pytest.mark.slow  # The check installs an audit hook, which would slow down the quick tests.
@pytest.mark.parametrize("load", [load_result, lambda data: load_result(io.BytesIO(data))])
def test_a_nested_pickle_is_refused_only_if_it_has_the_bytecode_of_another_python(load):
    nested = cloudpickle.dumps(closure := make_closure(2))
    assert load(pickle.dumps(Nesting(nested)))(3) == 5

    instructions = closure.__code__.co_code
    older_instructions = bytes.fromhex("95 00").ljust(len(instructions), b"\0")
    with pytest.raises(InvalidArgument, match=f"pickled by Python 3.13, and this process runs {THIS_PYTHON}"):
        load(pickle.dumps(Nesting(nested.replace(instructions, older_instructions))))


def test_a_pickle_can_still_use_marshal_for_data():
    assert bytecode.loads(pickle.dumps(marshal.loads))(marshal.dumps(["c"] * 30)) == ["c"] * 30


@pytest.mark.parametrize(
    ("instructions", "python"),
    [  # These are the first instructions of a generator with a closure, as each version compiles them.
        ("95 01 87 00 4b 00 01 00 97 00 88 01", "Python 3.11 or 3.12"),
        ("3e 01 5e 00 23 00 20 00 95 00 55 01", "Python 3.13"),
        ("3c 01 61 00 22 00 1f 00 80 00 56 01", "Python 3.14"),
        ("3a 01 60 00 20 00 1d 00 80 00 00 00", "Python 3.15"),
    ],
)
def test_unlabelled_bytecode_shows_its_python(instructions, python):
    assert old_bytecode.identify_python(bytes.fromhex(instructions)) == python


def test_all_unlabelled_bytecode_of_a_large_module_counts_as_that_of_this_python():
    module = compile(Path(argparse.__file__).read_text(), "argparse", "exec")
    assert {old_bytecode.identify_python(code.co_code) for code in codes_in(module)} == {THIS_PYTHON}
