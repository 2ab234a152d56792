"""A failed call frees its local variables before the next call, without the help of the garbage collector."""

import subprocess
import sys
import threading
import weakref

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401

from penstock.compute.process.garbage import Garbage


class Tensor:
    pass


def caught():
    try:
        raise ValueError
    except ValueError as error:
        return error


def failure():
    """Return an exception, and a weak reference to a variable of a caller that is not in its traceback."""
    tensor = Tensor()
    assert "tensor" in sys._getframe().f_locals
    return caught(), weakref.ref(tensor)


@pytest.fixture
def garbage():
    garbage = Garbage()
    garbage.clears_frames = True
    return garbage


def test_the_frames_of_causes_contexts_and_groups_are_cleared(garbage):
    (member, cause, context), tensors = zip(failure(), failure(), failure(), strict=True)
    group = ExceptionGroup("all", [member])
    member.__cause__, member.__context__, cause.__cause__ = cause, context, group
    garbage.add(group)
    assert all(each() for each in tensors)
    garbage.clear_frames()
    assert not any(each() for each in tensors)


def test_frames_stay_outside_a_pool_and_while_another_thread_reports_them(garbage):
    error, tensor = failure()
    outside = Garbage()
    outside.add(error)
    outside.clear_frames()
    garbage.add(error)
    other = threading.Thread(target=garbage.clear_frames)
    other.start()
    other.join()
    assert tensor()


def test_suspended_generators_and_coroutines_continue(garbage):
    class Pause:
        def __await__(self):
            try:
                raise ValueError
            except ValueError as error:
                yield error
            yield "continued"

    async def serve():
        try:
            raise KeyError
        except KeyError:
            await Pause()

    server = serve()
    garbage.add(server.send(None))
    garbage.clear_frames()
    assert server.send(None) == "continued"


MODEL = """
    import asyncio, gc, logging, traceback, weakref
    import penstock

    gc.disable()
    gc.collect = lambda: 0
    device, seen = weakref.WeakSet(), []

    class Tensor:
        pass

    def model(look):
        if look:
            return [len(device), seen.pop() if seen else None]
        device.add(tensor := Tensor())
        (lambda: tensor.missing)()  # Even a cleared frame keeps its closure, so the exception has to go too.

    def outcome(look):
        try:
            return model(look)
        except AttributeError as error:
            return error

    class Tracker(logging.Handler):
        def emit(self, record):
            if record.exc_info:
                seen.append(any(["tensor" in frame.f_locals for frame, _ in traceback.walk_tb(record.exc_info[2])]))
"""
TASKS = """
    logging.getLogger("penstock.jobs").addHandler(Tracker())

    async def awaited(look):
        return model(look)

    async def late(look):
        if look:
            return model(look)
        device.add(tensor := Tensor())
        await asyncio.sleep(200)

    def batch(jobs):
        return [model(**job) for job in jobs]

    async def awaited_batch(jobs):
        return batch(jobs)

    def listed(jobs):
        return [outcome(**job) for job in jobs]

    async def awaited_list(jobs):
        return listed(jobs)

    def define(name, function, **options):
        globals()[name + "_task"] = penstock.task(queue=QUEUE, name=name, max_failures=1, **options)(function)
"""
KINDS = {
    "plain": "model",
    "async": "awaited",
    "thread": "model, concurrency=2",
    "concurrent": "awaited, concurrency=2",
    "late": "late, concurrency=2, time_limit=0.5",
    "batch": "batch, batch=True",
    "async_batch": "awaited_batch, batch=True",
    "list": "listed, batch=True",
    "async_list": "awaited_list, batch=True",
}
MPI_KINDS = {
    "mpi": "lambda comm, look: model(look), ranks=1",
    "mpi_batch": "lambda comm, jobs: batch(jobs), ranks=1, batch=True",
    "mpi_list": "lambda comm, jobs: listed(jobs), ranks=1, batch=True",
}
HOOK = """
    @penstock.around_job
    def hook(job):
        yield
"""


@pytest.mark.long_except("worker-bare")
@pytest.mark.slow
@pytest.mark.parametrize("hook", ["", pytest.param(HOOK, marks=pytest.mark.long)], ids=["bare", "hook"])
@pytest.mark.parametrize("kinds", [KINDS, pytest.param(MPI_KINDS, marks=pytest.mark.mpi)], ids=["worker", "mpi"])
def test_a_tracker_sees_the_variables_and_the_next_call_does_not(desk, kinds, hook):  # noqa: F811
    desk.write("work.py", MODEL + TASKS + hook + "".join(f"    define({name!r}, {kinds[name]})\n" for name in kinds))
    desk.pool("--tasks=work", "--no-mpi" if kinds is KINDS else "--ranks=1")
    for name in kinds:
        assert desk.client.submit(desk.queue, {"look": False}, task=name).wait(60) == "dead"
        kept, was_seen = desk.client.submit(desk.queue, {"look": True}, task=name).result(60)
        assert (kept, was_seen) == (0, None if name == "late" else True), name


CALLS = """
    def call(number):
        device.add(tensor := Tensor())
        error = ValueError(len(device))
        raise error

    if __name__ == "__main__":
        with penstock.Executor.local(max_workers=1) as executor:
            futures = [executor.submit(call, number) for number in range(500)]
            print({future.exception().args[0] for future in futures})
"""


@pytest.mark.long
@pytest.mark.slow
def test_the_calls_of_an_executor_free_their_variables(desk):  # noqa: F811
    command = [sys.executable, desk.write("script.py", MODEL + CALLS)]
    assert subprocess.check_output(command, cwd=desk.directory, text=True, timeout=100) == "{1}\n"
