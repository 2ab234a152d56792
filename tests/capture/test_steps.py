"""Single decisions of the capture, checked without a pool."""

import ast
import os
import pickle
import random
import sys

import pytest

from penstock.capture.inputs.footprint import Footprint
from penstock.capture.inputs.observer import Observer
from penstock.capture.objects import pickling
from penstock.capture.state.rank_analysis import _RankAnalysis


@pytest.mark.parametrize("event", ["os.remove", "os.rmdir"])
def test_a_deleted_path_is_ignored_unless_it_is_relative_to_a_descriptor(event):
    footprint = Footprint(os.getcwd())
    observer = Observer.__new__(Observer)  # The constructor installs hooks that cannot be removed.
    observer._get_footprints = lambda is_input: [footprint]
    observer._on_audit_event(sys._getframe(), event, ("scratch", -1))
    observer._on_audit_event(sys._getframe(), event, ("elsewhere", 5))
    assert footprint.ignored == {os.path.abspath("scratch")}


def test_a_function_that_refers_to_the_global_generator_does_not_get_a_copy():
    findings = pickling.Findings()
    findings.is_of_globals = True
    assert pickle.loads(pickling.dump(random.seed.__self__, findings).data) is random.seed.__self__


def test_only_the_globals_that_a_function_derives_from_the_rank_are_values_of_its_module(monkeypatch):
    monkeypatch.setattr("penstock.capture.state.rank_analysis._has_mpi", lambda: True)
    analysis = _RankAnalysis("grid")
    analysis.read(ast.parse("def start():\n    global shared\n    local = shared = MPI.COMM_WORLD.rank").body)
    assert (analysis.values, analysis.functions) == ({("shared",)}, {"start"})
