"""Turns jobs into calls, and their values into results.

`task_loader.py` loads the jobs of a task, and `results.py` packs what it returns. A pool with `--allow` or
`--allow-commands` also has built-in tasks: `functions.py` and `call_loaders.py` for an executor's calls, and
`commands.py` for `penstock job run`. A job that brings its program along needs `compute/programs/`, which
`shipped_programs.py` imports.

Start reading at `task_loader.py`.
"""
