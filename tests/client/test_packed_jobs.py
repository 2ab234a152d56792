"""`submit_many` packs row by row, and keeps what exceeds its memory limit in a file."""

import errno
import io
import tempfile
import tracemalloc
from unittest.mock import Mock

import pytest

from penstock import InvalidArgument, task
from penstock.cli.main import run as run_command
from penstock.client.jobs import packed_jobs, submit
from penstock.protocol.values import pack

pytestmark = pytest.mark.slow
SIZE = 4_000


def solve(mesh, n):
    return n


def rows(count=6, size=SIZE):
    return [{"mesh": bytes([n]) * size, "n": n} for n in range(count)]


def refilled(count=6, size=SIZE):
    row = {"mesh": bytearray(size)}
    for n in range(count):
        row["mesh"][:], row["n"] = bytes([n]) * size, n
        yield row


@pytest.fixture(autouse=True)
def spill_early(monkeypatch):
    monkeypatch.setattr(packed_jobs, "MEMORY_BYTES", 20)
    monkeypatch.setattr(packed_jobs, "LARGE_BYTES", 1_000)


@pytest.fixture
def options():
    return {}


@pytest.fixture
def solver(queue, options):
    reuse = {"reuse": True, "version": "1"} if "reuse" in options else {}  # A version saves the code's fingerprint.
    return task(queue=queue, **reuse)(solve)


def stored(jobs):
    return [job.describe().arguments for job in jobs]


@pytest.mark.parametrize("size", [3, SIZE])
def test_a_generator_may_refill_its_row(client, queue, solver, size):
    assert stored(client.submit_many(queue, refilled(6, size))) == rows(6, size)
    assert stored(client.submit_many(solver, refilled(6, size))) == rows(6, size)
    assert stored(solver.submit_many(client, refilled(6, size))) == rows(6, size)


def test_the_async_client_takes_a_generator(with_client, client, solver):
    async def play(own, queue):
        for jobs in await own.submit_many(queue, refilled()), await solver.submit_many(own, refilled()):
            assert stored(client.job_array(jobs.id)) == rows()

    with_client(play)


@pytest.mark.parametrize("options", [{"once": "a"}, {"ids": [*"abcdef"], "if_exists": "return"}, {"reuse": True}])
def test_a_list_in_memory_repeats_a_spilled_generator(client, solver, options, monkeypatch):
    jobs = solver.options(**options).submit_many(client, refilled())
    monkeypatch.setattr(packed_jobs, "MEMORY_BYTES", 1 << 30)
    same_rows = [row | {"mesh": bytearray(row["mesh"])} for row in rows()]
    assert solver.options(**options).submit_many(client, same_rows).id == jobs.id
    assert stored(jobs) == rows()


@pytest.mark.parametrize("kind", [list, iter])
def test_each_row_keeps_its_parents(client, queue, solver, kind):
    parent = client.submit(queue, {})
    for target in queue, solver:
        jobs = client.submit_many(target, kind([*rows(2), {"mesh": parent, "n": 2}, *rows(1)]))
        assert [job.status() for job in jobs] == ["queued", "queued", "waiting", "queued"]
        assert client.submit_many(target, refilled(), after=parent).statuses() == {"waiting": 6}


def test_a_data_frame_spills(client, solver):
    assert stored(solver.submit_many(client, pytest.importorskip("pandas").DataFrame(rows()))) == rows()


def test_the_command_line_needs_no_temporary_file(client, daemon, queue, monkeypatch):
    monkeypatch.setattr(tempfile, "TemporaryFile", create := Mock(side_effect=PermissionError))
    assert run_command(["--endpoint", daemon.endpoint, "job", "submit", queue, "{}", "--array", "0-19"]) == 0
    assert stored(client.jobs(queue)) == [{"index": n} for n in range(20)]
    create.assert_called_once()


@pytest.mark.parametrize("bad", [{"n": 1}, {"mesh": object(), "n": 1}, 7])
def test_a_bad_row_submits_nothing(client, queue, solver, bad):
    with pytest.raises(InvalidArgument, match="job 6: "):
        solver.submit_many(client, iter([*rows(), bad]))
    assert len(client.jobs(queue)) == 0


def test_a_mock_of_the_client_gets_a_list(solver):
    solver.submit_many(mock := Mock(), refilled())
    assert mock.submit_many.call_args.args[1] == rows()


@pytest.mark.parametrize("room", [0, 5, SIZE * 5 // 2])
def test_a_disk_that_fills_up_loses_no_job(client, queue, monkeypatch, tmp_path, caplog, room):
    class Filling(io.FileIO):
        def write(self, data):
            if self.tell() == room:
                raise OSError(errno.ENOSPC, "No space left on device")
            return super().write(data[: room - self.tell()])

    file = Filling(tmp_path / "spill", "w+")
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda buffering: file)
    assert stored(client.submit_many(queue, refilled())) == rows()
    assert caplog.text.count("No space left") == 1
    assert file.closed


def test_a_shared_value_is_stored_once():
    bodies = [pack({"n": n, "mesh": bytes(SIZE)}) for n in range(20)]
    with packed_jobs.PackedJobs() as packed:
        packed.extend(bodies)
        assert [*packed] == bodies
        assert SIZE < packed._file.seek(0, 2) < 2 * SIZE


@pytest.mark.parametrize("options", [{}, pytest.param({"reuse": True}, marks=pytest.mark.long)])
def test_memory_does_not_grow_with_the_jobs(client, solver, monkeypatch, options):
    monkeypatch.setattr(submit, "SUBMIT_BYTES", 1 << 20)
    monkeypatch.setattr(submit, "IN_FLIGHT_BYTES", 1 << 20)
    solver.options(**options).submit_many(client, rows(1))
    tracemalloc.start()
    try:
        assert len(solver.options(**options).submit_many(client, refilled(30, 1 << 20))) == 30
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()


def test_values_that_differ_in_one_byte_stay_apart(monkeypatch):
    monkeypatch.setattr(packed_jobs, "MEMORY_BYTES", 20)
    bodies = [packed_jobs.values.pack(bytes(at) + b"x" + bytes(200_000 - at)) for at in (1, 2, 2, 3, 1, 4)]
    with packed_jobs.PackedJobs() as packed:
        packed.extend(bodies)
        assert [*packed] == bodies
