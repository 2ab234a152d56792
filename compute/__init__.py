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
| `calls/` | all pool processes | turns jobs into calls, also for the built-in tasks that run functions and commands |
| `programs/` | workers, on demand | loads a shipped program, and records the inputs of its calls |
| `tasks/` | all pool processes, and applications | `@task`, `current_job()` and argument validation |
| `process/` | all pool processes | operating system helpers, such as exiting with the parent process |

Each directory imports only from the directories below it in the table. `dispatch/` and `rank/` do not import from each
other. docs/jobs/pools.md describes pools for users.

Start reading at `pool/supervisor.py`, then `rank/rank.py`.
"""
