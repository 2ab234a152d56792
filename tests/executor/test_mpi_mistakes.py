"""Aborts, and objects that were built for another MPI world."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_an_abort_counts_like_an_exception(desk):
    desk.python("""
        import penstock
        from concurrent.futures.process import BrokenProcessPool

        def solve(name):
            from mpi4py import MPI

            if MPI.COMM_WORLD.rank == 1:
                with open(name, "a") as file:
                    file.write("x")
                MPI.COMM_WORLD.Abort(errorcode=3)
            MPI.COMM_WORLD.barrier()

        with penstock.Executor.local(max_workers=2) as executor:
            for name, options in ("x", {}), ("xx", {"max_failures": 2, "retry_delay": 0}):
                error = executor.options(ranks=2, **options).submit(solve, name).exception()
                assert isinstance(error, BrokenProcessPool) and isinstance(error, penstock.JobFailed), repr(error)
                assert "exit code 3" in str(error) and open(name).read() == name, error
    """)


@pytest.mark.long
def test_an_object_with_a_communicator_gets_a_warning(desk):
    printed = desk.python("""
        import penstock
        from mpi4py import MPI

        class Grid:
            def __init__(self):
                self.parts = {"comm": MPI.COMM_WORLD}
                self.mine = range(MPI.COMM_WORLD.rank, 100, MPI.COMM_WORLD.size)

            def total(self):
                return self.parts["comm"].allreduce(sum(self.mine))

        class Bound(Grid): ...
        class Argument(Grid): ...
        class Result(Grid): ...

        with penstock.Executor.local(max_workers=2) as executor:
            wide = executor.options(ranks=2)
            assert wide.submit(lambda comm, kind: kind().total(), MPI.COMM_WORLD, Grid).result() == 4950
            wide.submit(Bound().total).result()
            wide.submit(lambda grid: grid.total(), grid=Argument()).result()
            wide.submit(lambda grid: grid.total(), executor.submit(Result)).result()
    """).stderr
    assert [part.split()[-1] for part in printed.split(" that holds an MPI")[:-1]] == ["Bound", "Argument", "Result"]
