"""The API for the authors of tasks: `@task`, `current_job()`, and the logging handler for jobs.

These modules run in submitting applications, in the supervisor, and in worker processes. `current_job()` reports
through a `Reporter` that the surrounding process provides.

Start reading at `task.py`.
"""
