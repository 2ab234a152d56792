"""How many ranks a job takes, and what a pool may use of its host."""

import os
from pathlib import Path

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.dispatch.placement import Shape, shape_of
from penstock.compute.pool.config import PoolConfig, resources_of
from penstock.compute.process.resources import Resources, cores_of, gpus_of, gpus_of_mpi_process, memory_of
from penstock.protocol.job_needs import Needs

HOST = Resources(cores=16, memory_bytes=64 << 30, gpus=("0", "1", "2", "3"))


@pytest.mark.parametrize(
    ("needs", "expected"),
    [
        (Needs(), Shape()),
        (Needs(cores=4, gpus=1, memory_bytes=16 << 30), Shape()),
        (Needs(cores=5), Shape(ranks_per_process=2)),
        (Needs(cores=5, gpus=3), Shape(ranks_per_process=3)),
        (Needs(cores=5, memory_bytes=49 << 30), Shape(ranks_per_process=4)),
    ],
)
def test_a_job_takes_as_many_ranks_as_the_largest_of_its_needs(needs: Needs, expected: Shape) -> None:
    assert shape_of(None, needs, 4, HOST) == expected


def test_the_ranks_of_a_collective_job_come_from_the_job_or_else_from_its_task() -> None:
    assert shape_of(2, Needs(), 4, HOST) == Shape(2, 1, True)
    assert shape_of(2, Needs(ranks=4), 4, HOST) == Shape(4, 1, True)
    assert shape_of(2, Needs(cores=8), 4, HOST) == Shape(2, 2, True)
    assert shape_of("all", Needs(cores=8), 4, HOST) == Shape(2, 2, True)


def test_a_job_that_never_fits_is_wider_than_the_pool() -> None:
    for task_ranks, needs in ((None, Needs(cores=17)), (2, Needs(cores=9)), (2, Needs(gpus=2)), (None, Needs(gpus=5))):
        assert shape_of(task_ranks, needs, 4, HOST).ranks > 4
    assert shape_of(None, Needs(gpus=1), 1, HOST._replace(gpus=())).ranks > 1
    assert shape_of(None, Needs(gpus=1), 8, HOST).ranks > 8, "no rank has a whole GPU"


def test_each_rank_has_gpus_of_its_own_if_there_are_enough() -> None:
    assert [HOST.gpus_of((rank,), 2) for rank in range(2)] == [("0", "1"), ("2", "3")]
    assert HOST.gpus_of((0, 2), 4) == ("0", "2")
    assert [HOST.gpus_of((rank,), 8) for rank in (0, 1, 7)] == [("0",), ("0",), ("3",)]
    assert HOST._replace(gpus=()).gpus_of((0,), 2) == ()


def test_gpus_are_those_that_the_environment_names() -> None:
    assert gpus_of({"CUDA_VISIBLE_DEVICES": "2,GPU-5e"}) == ("CUDA_VISIBLE_DEVICES", ("2", "GPU-5e"))
    assert gpus_of({"ROCR_VISIBLE_DEVICES": "1"}) == ("ROCR_VISIBLE_DEVICES", ("1",))
    assert gpus_of({"CUDA_VISIBLE_DEVICES": "", "SLURM_GPUS_ON_NODE": "2"})[1] == ()
    assert gpus_of({"SLURM_GPUS_ON_NODE": "2"})[1] == ("0", "1")
    config = PoolConfig("tcp://x", "q", "tasks", gpus=1)
    assert resources_of(config, {"CUDA_VISIBLE_DEVICES": "2,3"}).gpus == ("2",)
    assert resources_of(config, {}).gpus == ("0",)
    with pytest.raises(InvalidArgument, match="gpus is 1, but the environment has 0"):
        resources_of(config, {"CUDA_VISIBLE_DEVICES": ""})


def test_an_mpi_process_sees_the_gpus_of_its_rank() -> None:
    launched = {"MPI_LOCALRANKID": "1", "MPI_LOCALNRANKS": "2"}
    assert gpus_of_mpi_process({"CUDA_VISIBLE_DEVICES": "4,5,6,7", **launched}) == {"CUDA_VISIBLE_DEVICES": "6,7"}
    assert gpus_of_mpi_process({"CUDA_VISIBLE_DEVICES": "4,5"}) == gpus_of_mpi_process(launched) == {}


def test_the_ranks_share_what_all_of_their_hosts_have() -> None:
    environment = {"CUDA_VISIBLE_DEVICES": "0,1", "SLURM_JOB_NUM_NODES": "3"}
    here = resources_of(PoolConfig("tcp://x", "q", "tasks", memory=100), environment)
    for hosts, count in (("n1,n2:4", 2), ("auto", 3)):
        found = resources_of(PoolConfig("tcp://x", "q", "tasks", memory=100, hosts=hosts), environment)
        assert (found.cores, found.memory_bytes) == (count * here.cores, count * 100)
        assert (here.gpus_per_rank(2), found.gpus_per_rank(2)) == (1, count)


def test_memory_is_limited_by_slurm_and_by_each_cgroup_around_the_pool(tmp_path: Path) -> None:
    assert memory_of({"SLURM_MEM_PER_NODE": "100"}, tmp_path) == 100 << 20
    assert memory_of({"SLURM_MEM_PER_NODE": "0"}, tmp_path) == memory_of({}, tmp_path)
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text("0::/job/step\n")
    (tmp_path / "sys/fs/cgroup/job/step").mkdir(parents=True)
    (tmp_path / "sys/fs/cgroup/job/step/memory.max").write_text("max\n")
    (tmp_path / "sys/fs/cgroup/job/memory.max").write_text("50000000\n")
    assert memory_of({"SLURM_MEM_PER_NODE": "100"}, tmp_path) == 50_000_000


@pytest.mark.parametrize(
    ("files", "cores"),
    [
        ({"cpu.max": "max 100000"}, 8),
        ({"cpu.max": "50000 100000"}, 1),
        ({"cpu.max": "350000 100000"}, 3),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 8),
        ({"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
    ],
)
def test_a_container_with_a_part_of_the_cores_has_so_many(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], cores: int
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(8)))
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/cgroup").write_text("0::/\n1:cpu,cpuacct:/kubepods/x\n")
    (tmp_path / "sys/fs/cgroup/cpu").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "sys/fs/cgroup" / name).write_text(text + "\n")
    assert cores_of(tmp_path) == cores
