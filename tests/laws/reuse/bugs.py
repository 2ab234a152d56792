"""Bugs that the laws of reuse have to find."""

from ..jobs.bugs import bug

FIND_UNDECLARED = "penstock.capture.inputs.unchecked.find_undeclared"


def ignore_marks(right, record, declarations):
    return []


def ignore_declarations(right, record, declarations):
    return right(record, type(declarations)())


def ignore_bytes(right, path, start, end):
    return (start, end, 0, 0), b"any bytes"


RESULTS = REPEATED = bug("unchecked calls are reused", {FIND_UNDECLARED: ignore_marks})
REUSED = bug("declarations have no effect", {FIND_UNDECLARED: ignore_declarations})
FILES = bug("appended rows are not compared", {"penstock.capture.inputs.record.state_of_range": ignore_bytes})
