"""joblib, and therefore scikit-learn, on Penstock. `import penstock.adapters.joblib` adds the "penstock" backend.

    with joblib.parallel_config(backend="penstock", endpoint="tcp://host:7470"):
        GridSearchCV(SVC(), grid).fit(X, y)

joblib has no entry points for backends, so your program must import this module.

- `parallel_config` also takes `endpoint`, `queue`, `initializer`, and job options such as `priority=9`.
- The default `n_jobs=-1` means all ranks of the running pools. If more pools will start during the call, pass a larger
  `n_jobs`. `n_jobs=1` runs the calls in the program itself.
- With `temp_folder="/scratch"`, arrays above `max_nbytes` (1 MB) are written to that directory instead of the broker.
  All hosts of the pools must share the directory, and the program and the pools must run as the same user.
- Nested calls run one after the other on the same rank. Calls that need shared memory, such as the trees of a random
  forest, stay in the process that makes them.
- If a call fails or the `timeout` passes, the exception is raised, and all other calls are cancelled. Running calls are
  killed at once, whatever the pool's `--cancel-grace` is.
- Changes to a `numpy.memmap` argument reach its file.
"""

from joblib import register_parallel_backend

from .backend import PenstockBackend as PenstockBackend

register_parallel_backend("penstock", PenstockBackend)
