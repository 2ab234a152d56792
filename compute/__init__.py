"""Worker pools: processes that lease jobs from a queue, run them on worker processes or MPI ranks, and report results.

| directory | runs in | contents |
|---|---|---|
| `forecast/` | the demo | the tasks of the demo |
| `debugging/` | applications | runs a stored job in the user's own process |
| `pool/` | the supervisor | the supervisor's main loop, and the management of its child processes |
| `dispatch/` | the supervisor | decides which jobs to lease and where to run them, and reports their outcomes |
| `rank/` | worker processes and MPI processes | calls the tasks |
| `protocol/` | all pool processes | the frames and shared files through which these processes communicate |
| `loading/` | all pool processes | imports the modules that define the tasks |
| `calls/` | all pool processes | the built-in tasks that run an executor's calls and commands |
| `tasks/` | all pool processes, and applications | `@task`, `current_job()` and argument validation |
| `process/` | all pool processes | operating system helpers, such as exiting with the parent process |

Each directory imports only from the directories below it in the table. `dispatch/` and `rank/` do not import from each
other. docs/jobs/pools.md describes pools for users.

Start reading at `pool/supervisor.py`, then `rank/rank.py`.
"""
