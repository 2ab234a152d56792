"""Controls how many threads BLAS, OpenMP and other numerical libraries use."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

# BLAS libraries usually fall back to OMP_NUM_THREADS, but not in all builds, so their own variables are set too.
THREAD_VARIABLES = (
    "OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS", "VECLIB_MAXIMUM_THREADS",
    "NUMEXPR_NUM_THREADS",
)  # fmt: skip
# Numba raises an exception if this variable changes after it has started its threads, so it is fixed per process.
NUMBA_VARIABLE = "NUMBA_NUM_THREADS"


@contextmanager
def limit_threads(threads: int) -> Iterator[None]:
    """Limit BLAS and OpenMP to `threads` threads within the block, in loaded libraries and in new subprocesses."""
    try:
        from threadpoolctl import threadpool_limits  # Imported late to keep startup fast.
    except ImportError:  # Without threadpoolctl, libraries that are already loaded keep their thread count.
        threadpool_limits = None
    old_values = {name: os.environ.get(name) for name in THREAD_VARIABLES}
    os.environ.update(dict.fromkeys(THREAD_VARIABLES, str(threads)))
    try:
        with nullcontext() if threadpool_limits is None else threadpool_limits(threads):
            yield
    finally:
        for name, value in old_values.items():
            os.environ.pop(name, None)
            if value is not None:
                os.environ[name] = value
