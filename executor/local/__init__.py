"""The private broker of `Executor.local` and `Executor.cluster`.

1. `broker` starts a child process, and waits until it reports the broker's endpoint.
2. That child runs the module `process`. It forks the broker and the pool, and watches them and the program.
3. `lifetime` decides when the child ends, and fails the calls if it ends too early.
"""
