"""Type annotations as checks of values."""

from __future__ import annotations  # noqa: TID251  # Users' modules may have annotations that are strings.

from typing import Any, Literal

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.client.values.type_checks import check_of


@pytest.mark.parametrize(
    ("annotation", "fits", "fits_not"),
    [
        (float, [1, 1.5, np.float64(2)], ["1", None, True]),
        (int, [1, np.int64(3)], [1.0, True, "1"]),
        (bytes, [b"x"], ["x"]),
        (dict[str, int], [{"a": 1}, {}], [{"a": "b"}, {1: 1}, []]),
        (list[float], [[1, 2.5], []], [["x"], 1.0]),
        (list[list[int]], [[[1], []]], [[1]]),
        (tuple[int, ...], [(1, 2), [1]], ["ab"]),
        (tuple[int, str], [(1, "a"), [1, "a"]], [("a", 1), (1,), (1, "a", 2)]),
        (set[int], [{1, 2}, frozenset([1]), [1, 2]], [{"a"}, "ab", 1]),
        (list[int], [[1]], [{1}]),
        (set, [{1, "a"}, []], ["ab", {}]),
        (Literal["a", "b"], ["a"], ["c"]),
        (int | str, [1, "x"], [1.5, None]),
        (None, [None], [0]),
    ],
)
def test_values_are_checked_against_annotations(annotation: Any, fits: list[Any], fits_not: list[Any]) -> None:
    check = check_of(annotation)
    assert check is not None
    assert all(check(value) for value in fits)
    assert not any(check(value) for value in fits_not)


@pytest.mark.slow
@given(st.lists(st.one_of(st.integers(), st.text(), st.floats(), st.booleans(), st.none())))
def test_a_list_of_numbers_or_names_is_told_from_all_others(values: list[Any]) -> None:
    check = check_of(list[int | str])
    assert check is not None
    assert check(values) == all(type(value) in (int, str) for value in values)
