"""The analysis of a wrapper's code finds the form in which the wrapper needs its arguments."""

import pickle
from functools import partial
from inspect import signature

import pytest

from penstock.compute.tasks.wrappers.bytecode import WrapperCode

SEEN = {}


def inner(*args, **kwargs): ...


def ignore(values, names): ...


def refuse_positions(values, names):
    if values:
        raise TypeError("use names")


def analyze(wrapper):
    return WrapperCode(wrapper, "a", "k", inner, {})


NEEDS = {  # Each wrapper, and whether it needs positions and names.
    "a helper that ignores both": (lambda *a, **k: [ignore(a, k), inner(*a, **k)], False, False),
    "a helper called with names": (lambda *a, **k: [ignore(names=a, values=k), inner(*a, **k)], True, True),
    "a helper hidden by a parameter": (lambda *a, ignore, **k: [ignore(a, k), inner(*a, **k)], True, True),
    "a helper that refuses positions": (lambda *a, **k: [refuse_positions(a, k), inner(*a, **k)], True, True),
    "a test of args": (lambda *a, **k: None if a else inner(*a, **k), False, True),
    "a test of args and a key of both": (lambda *a, **k: SEEN[repr((a, k))] if a else inner(*a, **k), False, False),
    "a nested function with its own args": (lambda *a, **k: [lambda *a: a[0], inner(*a, **k)], False, False),
    "a partial of another function": (lambda *a, **k: [partial(ignore, *a, **k), inner(*a, **k)], True, True),
    "binding both": (lambda *a, **k: [signature(inner).bind(*a, **k), inner(*a, **k)], False, False),
    "binding only args": (lambda *a, **k: [signature(inner).bind(*a), inner(*a, **k)], True, False),
}


@pytest.mark.parametrize(("wrapper", "needs_positions", "needs_names"), NEEDS.values(), ids=[*NEEDS])
def test_a_wrapper_needs_the_variables_that_it_may_read(wrapper, needs_positions, needs_names):
    code = analyze(wrapper)
    assert (code.needs_positions, code.needs_names) == (needs_positions, needs_names)


def test_a_wrapper_that_tests_kwargs_sees_the_form_of_a_call():
    assert analyze(lambda *a, **k: None if k else inner(*a, **k)).sees_form
    assert not analyze(lambda *a, **k: inner(*a, **k)).sees_form


@pytest.mark.parametrize(
    ("module", "name"), [("wrapper_code", "WrapperCode._follow"), ("wrapper_flow", "Flow"), ("wrapper_flow", "Value")]
)
def test_the_names_in_a_decorated_task_of_release_0_9_0_still_load(module, name):
    reference = f"\x80\x04cpenstock.compute.tasks.{module}\n{name}\n.".encode("latin-1")
    assert pickle.loads(reference).__qualname__ == name
