"""MPI programs that know nothing about Penstock: `mpiexec -n 2 python programs.py NAME X` writes answer.json."""

import ctypes
import functools
import gc
import json
import pickle
import sys
from array import array
from pathlib import Path

from mpi4py import MPI

world = MPI.COMM_WORLD
rank, size = world.rank, world.size
copy_of_world = functools.cache(world.Dup)


def solver():
    return ctypes.CDLL(str(Path(__file__).with_name("solver.so")))


def constants(x):
    return world.gather([x, rank, size, type(world) is MPI.Intracomm, pickle.loads(pickle.dumps(world)) is world])


def compiled(x):
    return solver().total(x + rank)


def ring(x):
    own, heard, total = array("q", [x * rank] * 50_000), array("q", [0] * 50_000), array("q", [0])
    MPI.Request.Waitall([world.Irecv(heard, (rank - 1) % size), world.Isend(own, (rank + 1) % size)])
    first = heard[:1]
    world.Iallreduce(first, total).Wait()
    return [heard[-1], total[0]]


def halves(x):
    half = world.Split(rank % 2, -rank)
    return world.gather([half.rank, half.allreduce(x + rank)])


def grid(x):
    line = world.Create_cart([size], [False])
    left, right = line.Shift(0, 1)
    heard = line.sendrecv(x + rank, right, source=left)
    line.Free()
    return world.gather(heard)


def cancelled_receive(x):
    request = world.irecv(tag=9)
    request.cancel()
    request.wait()
    return world.scan(x) + world.bcast(rank, size - 1)


def own_start_and_end(x):
    total = world.reduce(x)
    MPI.Finalize()
    return total


def square(x):
    return x * x


def worker_pool(x):
    from schwimmbad import MPIPool

    with MPIPool() as pool:  # All ranks but the first call sys.exit(0) in here.
        return [pool.size, *pool.map(square, range(x, x + 5))]


def nested_sampling(x):
    import numpy as np
    import ultranest

    np.random.seed(x)
    sampler = ultranest.ReactiveNestedSampler(
        ["mean"], lambda p: -0.5 * ((p[:, 0] - x) / 3) ** 2, lambda u: 20 * u, vectorized=True, num_bootstraps=4
    )
    result = sampler.run(
        min_num_live_points=64, max_iters=100, max_num_improvement_loops=0, show_status=False, viz_callback=False
    )
    return [sampler.mpi_size, float(result["posterior"]["mean"][0])]


def first_answer(x, comm=world):
    return comm.send(10 * x, 0) if rank else comm.recv()


def compiled_first_answer(x):
    return solver().first_answer(10 * x)


def first_answer_on_a_copy(x):
    return first_answer(x, copy_of_world())


def open_receive(x):
    found = world.send(x, 0, tag=5) if rank else world.recv(tag=5)
    open_receive.request = world.irecv(tag=5)
    return found


def compiled_open_receive(x):
    found = first_answer(x)
    solver().keep_listening()
    return found


def unheard_collective(x):
    own, every = array("q", [x]), array("q", [0] * size)
    world.Gather(own, every)
    if rank == 1:
        world.Gather(array("q", [-1]), None)
    return every[1]


def unequal_roots(x):
    heard = world.bcast(x, 1)
    world.bcast(-1, rank)
    return heard


def unequal_collectives(x):
    own, every = array("q", [x]), array("q", [0] * size)
    world.Gather(own, every)
    world.Gather(own, None) if rank else world.Scatter(every, own)
    return every[1]


def other_serializer(x):
    kind = type(world.allgather((x,))[1]).__name__
    MPI.pickle.__init__(
        lambda value, *_: json.dumps(value).encode(), lambda data: json.loads(bytes(data)), MPI.pickle.PROTOCOL
    )
    return kind


def fatal_errors(x):
    was_fatal = world.Get_errhandler() == MPI.ERRORS_ARE_FATAL
    world.Set_errhandler(MPI.ERRORS_ARE_FATAL)
    return was_fatal


def message_to_itself(x):
    message_to_itself.requests = [world.isend(each, rank) for each in (x, -1)]
    return world.recv()


def open_files(x):
    was_redirected = getattr(sys.stdout, "name", "") == f"printed-{rank}"
    script = {"open": open}
    exec(f"file = open('script-{rank}', 'w')\ndef write(): file.write('{x}')\nwrite()", script)
    open_files.kept = sys.stdout = open(f"printed-{rank}", "w")  # noqa: SIM115
    sys.stdout.write(str(x))
    solver().write_file(f"compiled-{rank}".encode(), x)
    if x == 2:  # The collector may also find the script's file before the job ends.
        del script
        gc.collect()
    return was_redirected


def attached_buffer(x):
    MPI.Attach_buffer(bytearray(10_000))
    return world.bsend(x, 0) if rank else world.recv()


def compiled_end(x):
    total = compiled(x)
    solver().finish()
    return total


if __name__ == "__main__":
    try:
        answer = globals()[sys.argv[1]](int(sys.argv[2]))
        if rank == 0:
            Path("answer.json").write_text(json.dumps(answer))
    finally:
        if not MPI.Is_finalized():
            world.Barrier()
