"""The private structures of cloudpickle on which capture/objects/pickling.py and reducers.py rely.

If a test here fails after an upgrade of cloudpickle, adapt those modules, or limit the version in pyproject.toml.
"""

import enum
import io
import typing

import cloudpickle
import pytest

CHANGED = f"cloudpickle {cloudpickle.__version__} has changed a private structure that client/code relies on"
LIMIT = 3


def reduce(value):
    return cloudpickle.Pickler(io.BytesIO()).reducer_override(value)


def test_importable_functions_and_classes_are_left_to_pickle():
    assert reduce(typing.get_args) is reduce(enum.Enum) is NotImplemented, CHANGED


def test_a_function_is_made_from_its_code_and_globals_and_then_gets_its_state():
    def scale(x):
        return LIMIT * x

    match reduce(scale):
        case make, (code, dict(), *rest), (dict(attributes), {"__globals__": used} as slots), None, None, set_state:
            assert (code, used) == (scale.__code__, {"LIMIT": 3}), CHANGED
        case other:
            pytest.fail(f"{CHANGED}: {other}")
    namespace = {}
    copy = make(code, namespace, *rest)
    set_state(copy, (attributes, {**slots, "__globals__": {}, "__type_params__": ()}))
    assert copy.__globals__ is namespace, CHANGED
    assert "LIMIT" not in namespace, CHANGED
    assert copy.__type_params__ == (), CHANGED


@pytest.mark.parametrize("base", [object, enum.Enum])
def test_a_class_is_made_empty_and_then_gets_its_attributes(base):
    class Sample(base):
        def size(self):
            return 1

    match reduce(Sample):
        case make, tuple(arguments), ({"size": _} as attributes, slots), None, None, set_state:
            assert make(*arguments) is Sample, CHANGED
        case other:
            pytest.fail(f"{CHANGED}: {other}")
    set_state(Sample, ({**attributes, "__annotations__": {"mass": float}}, slots))
    assert Sample.__annotations__ == {"mass": float}, CHANGED


def test_the_registry_preserves_the_identity_of_a_type_variable():
    registry, first, second = cloudpickle.cloudpickle, typing.TypeVar("first"), typing.TypeVar("second")
    assert {"_lookup_class_or_track", "_get_or_create_tracker_id"} <= vars(registry).keys(), CHANGED
    assert registry._lookup_class_or_track(registry._get_or_create_tracker_id(first), second) is first, CHANGED
