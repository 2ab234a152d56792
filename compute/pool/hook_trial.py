"""Runs the `around_worker` hooks of a pool's new code in a trial, as the first worker process would.

That is needed only if a file that the old hooks have read has changed. The old processes then have its only good copy,
so they must go on until the new hooks have worked.
"""

import atexit
import errno
import os
import threading
from typing import Final

from ...common.system import system
from ..process.lone_mpi import outside_launcher
from ..tasks.hooks import Hooks, registered
from .config import PoolPlan

_TAKEN: Final = (errno.EADDRINUSE, errno.EAGAIN, errno.EBUSY, errno.EEXIST, errno.ENOMEM)


def has_hooks_to_try(plan: PoolPlan) -> bool:
    """Return whether the pool runs hooks outside of MPI. The hooks of MPI ranks may need their peers or their hosts."""
    has_lone_processes = plan.needs_workers or bool(plan.handlers)
    return has_lone_processes and any(hook.is_worker_hook for hook in registered)


def start_hooks(plan: PoolPlan, limit_s: float) -> None:
    """Run the hooks up to their `yield`, with the broker and the GPUs of the pool. Their errors propagate.

    The rest of each hook runs with the exit handlers. After `limit_s`, the trial ends without an error, because a
    hook may be waiting for a lock that the old code holds.
    """
    config = plan.config
    variables = {**os.environ, "PENSTOCK_ENDPOINT": " ".join(config.endpoints), **config.env}
    gpus = plan.resources.gpus_of((0,), config.ranks) if plan.needs_workers else plan.resources.gpus
    if gpus:
        variables[plan.resources.gpu_variable] = ",".join(gpus)
    variables = outside_launcher(variables)
    os.environ.clear()
    os.environ.update(variables)

    system.volunteer_for_oom_kill()  # If a model fits only once, the old code's processes must survive.
    hooks = Hooks()
    timer = threading.Timer(limit_s, os._exit, [0])
    timer.start()
    try:
        hooks.adopt()
    finally:
        timer.cancel()
        atexit.register(hooks.close)


def may_lack_resource(error: BaseException | None) -> bool:
    """Return whether an error, or one of its causes, says that memory, a port, a lock or a device is taken."""
    while error is not None:
        if isinstance(error, MemoryError) or (isinstance(error, OSError) and error.errno in _TAKEN):
            return True
        if "out of memory" in str(error).lower():  # The libraries for GPUs share these words, but no class.
            return True
        error = error.__context__
    return False
