"""The worker's side of an executor's calls and of `penstock job run`.

These are built-in tasks, which a pool offers with `--allow` or `--allow-commands`. Start reading at `functions.py` for
calls, and at `commands.py` for commands. `programs.py` loads the code and the state of the submitting program.
"""
