"""Runs the `around_worker` hooks of a pool's new code in a trial, as the first worker process would."""

import atexit
import os

from ...common.system import system
from ..process.lone_mpi import outside_launcher
from ..tasks.hooks import Hooks, registered
from .config import PoolPlan


def has_hooks_to_try(plan: PoolPlan) -> bool:
    """Return whether the pool runs hooks outside of MPI. The hooks of MPI ranks may need their peers or their hosts."""
    has_lone_processes = plan.needs_workers or bool(plan.handlers)
    return has_lone_processes and any(hook.is_worker_hook for hook in registered)


def start_hooks(plan: PoolPlan) -> None:
    """Run the hooks up to their `yield`, with the broker and the GPUs of the pool. Their errors propagate.

    The rest of each hook runs with the exit handlers.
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
    try:
        hooks.adopt()
    except SystemExit as request:  # Even the exit code 0 would end a worker process.
        raise RuntimeError(f"a hook has called sys.exit({request.code!r})") from request
    finally:
        atexit.register(hooks.close)
