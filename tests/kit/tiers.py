"""Moves some cases of a test to the long tier, where their ids do not suit the mark `long_except`."""

import pytest


def mark_long(values):
    return [pytest.param(value, marks=pytest.mark.long) for value in values]
