"""The private broker of `Executor.local` and `Executor.cluster`.

`broker` starts a child process, which runs the module `process`. `lifetime` decides when that process ends.
"""
