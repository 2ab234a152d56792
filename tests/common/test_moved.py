"""Modules that have moved keep their old paths in stored pickles and in fingerprints."""

import inspect
import pickle
import subprocess
import sys
from importlib import import_module

import pytest

from penstock.capture.objects import imported, unpickling
from penstock.common.moved import NEW_NAMES


@pytest.mark.slow
def test_an_old_path_gives_the_module_itself():
    for old, new in NEW_NAMES.items():
        module = import_module(old)
        assert module is import_module(new)
        assert (module.__name__, module.__spec__.name) == (new, new)
    with pytest.raises(ModuleNotFoundError):
        import_module("penstock.peers.never_existed")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["peers.errors\nNotFound", "client.code.state.packing\n_dispatcher"])
def test_an_old_path_works_as_the_first_import_of_a_pickle(name):
    code = f"import pickle; assert callable(pickle.loads({f'cpenstock.{name}\n.'.encode()}))"
    subprocess.run([sys.executable, "-P", "-W", "error", "-c", code], check=True, timeout=60)


@pytest.mark.parametrize(
    ("module", "name", "stored_module"),
    [
        ("penstock", "NotFound", "peers.errors"),
        ("penstock", "Room", "peers.job_needs"),
        ("penstock", "Executor", "client.executor"),
        ("penstock", "JobFuture", "client.jobs.futures"),
        ("penstock.protocol.job_status", "JobStatus", "peers.job_status"),
        ("penstock.executor.futures.crashes", "ProcessLost", "client.jobs.crashes"),
    ],
)
def test_the_classes_that_users_get_keep_their_stored_names_and_their_source(module, name, stored_module):
    cls = getattr(import_module(module), name)
    assert cls.__module__ == f"penstock.{stored_module}"
    assert f"class {name}" in inspect.getsource(cls)


@pytest.mark.parametrize(
    ("name", "function"),
    [("pickling\nown_or_copy", imported.own_or_copy), ("unpickling\nown_inode", unpickling.own_inode)],
)
def test_the_functions_that_stored_jobs_look_up_with_a_fallback_exist(name, function):
    """Up to 0.10.0, a job looked these functions up with `getattr`, and went on without them."""
    assert pickle.loads(f"cpenstock.client.code.{name}\n.".encode()) is function
