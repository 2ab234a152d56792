"""The API for the authors of tasks: `@task`, `@handler`, the hooks, and `current_job()`.

These modules run in submitting applications, in the supervisor, and in worker processes. A job takes these steps:

1. **Definition.** `task.py` creates the `Task`, `task_mistakes.py` checks its options, and `known.py` registers it.
2. **Submission.** `signature.py` checks the arguments, and `call_bodies.py` chooses the form in which they are sent.
3. **Loading.** In a worker, `conversions.py` rebuilds the arguments, and `parameters.py` turns them back into a call,
   in the form that `wrappers/` finds the function's decorators to need.
4. **Running.** `hooks.py` surrounds the call. Through `current_job.py`, the task reports its progress (`progress.py`)
   and saves values for its next attempt (`saved_values.py`). `subprocesses.py` and `own_handlers.py` notice signals
   that may have cut its work short.
5. **Outcome.** `typed_results.py` packs and rebuilds the result, and `failure_log.py` logs a failure.

A pool describes its tasks with `outline.py` and `schemas.py`. `handler.py` has the functions that serve messages.

Start reading at `task.py`.
"""
