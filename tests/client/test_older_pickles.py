"""A description that was pickled before its class gained a field gets the default of that field."""

from dataclasses import MISSING, astuple, fields, is_dataclass

import pytest

import penstock

PUBLIC = [getattr(penstock, name) for name in penstock.__all__]


@pytest.mark.parametrize("cls", [it for it in PUBLIC if is_dataclass(it) and hasattr(it, "__setstate__")])
def test_fields_that_a_pickle_lacks_get_their_defaults(cls):
    required = [it.name for it in fields(cls) if it.default is MISSING and it.default_factory is MISSING]
    loaded = cls.__new__(cls)
    loaded.__setstate__(required)
    assert astuple(loaded) == astuple(cls(*required))
