"""Times MPI batches from their submission to the last result, beside `mpi4py.futures` and a bare MPI loop."""
