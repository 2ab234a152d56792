"""The code that runs in a pool's child processes, which call the tasks. Each process serves one rank.

| process | calls | where to start reading |
|---|---|---|
| worker process | plain and batch tasks | `worker_process.py`, then `concurrent_runner.py` for concurrent jobs |
| MPI process | tasks with `ranks`, if the pool has any | `rank.py`, then `watcher.py` for several hosts |

This directory never imports from `pool/`, which runs in
the supervisor process and communicates with this code only through frames.
"""
