"""Compacting gives the free pages of a stopped node's data file back, and changes nothing else."""

import shutil
from contextlib import closing

import lmdb
import pytest
from kit.world import Client, World

from penstock.broker.offline import compact as compacting
from penstock.broker.offline.compact import compact
from penstock.broker.storage.data_folder import InUse, StartError
from penstock.broker.storage.store import Store

MIB = 1 << 20


@pytest.fixture
def crashed(tmp_path):
    """Return a directory whose file is mostly free, and whose only message is still in the journal."""
    with closing(Store(tmp_path / "running", 64 * MIB)) as store:
        client = Client(World(store), "client")
        client.do("create", name="jobs", kind="queue")
        client.append("jobs", bytes(2 * MIB))
        client.do("purge", name="jobs")
        client.ask("snapshot")
        assert client.append("jobs", b"kept").ok
        return shutil.copytree(store.directory, tmp_path / "crashed", ignore=shutil.ignore_patterns("reserve"))


@pytest.mark.long_except("False")
@pytest.mark.slow
@pytest.mark.parametrize("is_clean", [False, True])
def test_rule_7_a_compacted_node_keeps_its_data_its_identity_and_its_count_of_writes(crashed, tmp_path, is_clean):
    if is_clean:
        Store(crashed, 64 * MIB).close()
    with closing(Store(shutil.copytree(crashed, tmp_path / "control"), 64 * MIB)) as control:
        expected = control.write_number, control.read_saved_state()
    before, after = compact(crashed)
    assert after < MIB / 8 < 2 * MIB < before
    with closing(Store(crashed, 64 * MIB)) as store:
        assert (store.write_number, store.read_saved_state()) == expected
        assert Client(World(store), "next").pull("jobs").bodies == [b"kept"]


def test_a_running_node_is_refused(crashed):
    with closing(Store(crashed, 64 * MIB)), pytest.raises(InUse):
        compact(crashed)


@pytest.mark.slow
def test_a_failed_copy_changes_nothing(crashed, monkeypatch):
    def fail(data, target):
        (target / "data.mdb").write_bytes(b"half")
        raise lmdb.DiskError("No space left on device")

    monkeypatch.setattr(compacting, "_copy", fail)
    before = (crashed / "data.mdb").read_bytes()
    with pytest.raises(StartError, match="No space left"):
        compact(crashed)
    assert (crashed / "data.mdb").read_bytes() == before
    assert not (crashed / "incoming").exists()
