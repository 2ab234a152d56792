"""Decides which jobs a pool leases and where they run, and reports their outcomes.

All of this code runs in the supervisor process. It starts no processes, opens no sockets and reads no clock of its
own. `pool/` provides these, and the simulated pool in `tests/laws/pools/` replaces them.

| module | responsibility |
|---|---|
| `job_dispatcher.py` | makes the decisions, using the other modules |
| `intake.py` | selects the leased jobs that the pool can run |
| `call_ends.py`, `verdicts.py` | charge each call to its queue, and decide what happens to its jobs |
| `search_turns.py` | lets the search for a bad job take turns with other work |
| `culprits.py` | decides which retries run apart |
| `renewals.py`, `harmless.py` | decide which retries may get a new process, and which failures are no reason for one |
| `chunks.py`, `concurrent_load.py` | choose which ranks get which jobs next |
| `batch_sizes.py`, `batch_rules.py` | learn how many jobs a call of a batch task should get, and apply that size |
| `wide_jobs.py`, `mpi_rules.py` | do the same for jobs that need several ranks |
| `placement.py` | computes how many ranks a job occupies |
| `waiting_jobs.py`, `rank_load.py`, `job_times.py` | track the waiting and running jobs, and how long jobs take |
| `strategy.py`, `plain_jobs.py`, `concurrent_jobs.py` | run jobs in worker processes |
| `mpi_calls.py`, `mpi_batches.py`, `collective_jobs.py` | run jobs on MPI ranks |
| `pool_jobs.py`, `in_flight.py` | track the jobs that the pool holds |
| `settlement.py`, `job_spans.py` | report the outcomes of jobs |
| `putting_back.py` | decides when a job that returns without a failure may run again |
| `leasing.py` | decides how many jobs to lease, from which queue, and for which tasks |
| `job_source.py`, `processes.py`, `clock.py` | define the interfaces to the queue, the processes and time |

Start reading at `job_dispatcher.py`.
"""
