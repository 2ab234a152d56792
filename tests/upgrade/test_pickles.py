"""Tasks and errors travel in pickles between releases, so the names and the attributes in those pickles must stay.

A script's function that uses a task pickles the whole task. Handles of jobs hold a connection, and cannot be pickled.
"""

import io
import os
import pickle
import subprocess
import sys
from pathlib import Path
from types import FunctionType

import cloudpickle
import pytest

from penstock.testing import Broker

from . import pickled_objects
from .old_release import LAST, NEXT, NINTH, OldRelease, unpack_release

PICKLED_NAMES = {
    "penstock.client.types.job_errors.WithoutInit": "",
    "penstock.client.types.job_errors._remake": "",
    "penstock.compute.tasks.known.Home": "",
    "penstock.compute.tasks.retry_later.RetryLater": "",
    "penstock.compute.tasks.task.Task": (
        "_batch_max _files _home _is_mpi_optional _of_submitter _positional _queues _retry_on _reuse _reuse_ms "
        "_shares_limit _version _warned batch bundle concurrency function is_coroutine job_options name named queue "
        "ranks rate time_limit_s typed validate"
    ),
    "penstock.compute.tasks.task.TaskSubmitter": "_options task",
    "penstock.peers.errors.NotFound": "hint message",
}


class NameRecorder(cloudpickle.Pickler):
    """Records Penstock's classes and functions in a pickle, and the attributes of the instances."""

    def __init__(self):
        super().__init__(io.BytesIO())
        self.names = {}

    def reducer_override(self, value):
        definition = value if isinstance(value, type | FunctionType) else type(value)
        if (definition.__module__ or "").startswith("penstock"):
            attributes = self.names.setdefault(f"{definition.__module__}.{definition.__qualname__}", set())
            if value is not definition:
                state = (*value.__reduce_ex__(pickle.HIGHEST_PROTOCOL), None)[2] or {}
                attributes.update(name for name in state if not name.startswith("__"))
        return super().reducer_override(value)


def test_the_names_and_attributes_in_pickles_stay():
    recorder = NameRecorder()
    recorder.dump(pickled_objects.make_objects())
    assert recorder.names == {name: set(attributes.split()) for name, attributes in PICKLED_NAMES.items()}


def test_the_handle_of_a_job_cannot_be_pickled():
    """Otherwise its attributes would have to stay too."""
    with Broker() as broker, broker.connect() as client:
        client.create_queue("sums")
        job = client.submit("sums", {"x": 1})
        with pytest.raises(TypeError):
            pickle.dumps(job)


def run_script(release, action, path):
    command = [sys.executable, "-P", pickled_objects.__file__, action, str(path)]
    environment = os.environ | {"PYTHONPATH": str(release.path)}
    process = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert process.returncode == 0, process.stderr
    return process.stdout


@pytest.mark.slow
def test_the_working_tree_loads_stored_pickles_and_the_last_release_loads_its_pickles(tmp_path: Path):
    ninth, last = (unpack_release(tmp_path / version, version) for version in (NINTH, LAST))
    new = OldRelease(tmp_path / "new", NEXT)
    descriptions = []
    for writer, reader in [(last, last), (ninth, new), (last, new), (new, last), (new, new)]:
        run_script(writer, "dump", tmp_path / "objects.pickle")
        descriptions.append(run_script(reader, "load", tmp_path / "objects.pickle"))

    assert "datetime.date(2026, 3, 2)" in descriptions[0]
    assert descriptions == descriptions[:1] * 5
