"""Checks that the handlers of a pool's new code could work, before the pool gives up its old code."""

from collections.abc import Collection

from ...client import Client
from ...common.errors import NotFound, PermissionDenied
from ...protocol.access import PULL, PUSH
from ..loading.task_module import load_handlers
from .config import PoolPlan


def check_routes(client: Client, plan: PoolPlan, old_routes: Collection[list[str | None]]) -> None:
    """Raise NotFound if a handler's output is missing, or PermissionDenied if the pool lacks a right that it needs.

    A route is a handler's source, group and output. The `old_routes` of the running code are not checked, because the
    restart cannot make them worse.
    """
    handlers = [
        handler for handler in plan.handlers if [handler.source, handler.group, handler.send_to] not in old_routes
    ]
    if not handlers:
        return

    identity = client.whoami()
    # A source is created by the pool that reads it, which may be another pool of the same modules.
    sources = {handler.source for handler in load_handlers(plan.config.tasks)}
    for handler in handlers:
        for right, name in (PULL, handler.source), (PUSH, handler.send_to):
            if name is not None and not identity._has_any_right([right], name):
                remedy = f"an admin can give the pool's user the grant {right}:{name}"
                reason = identity._explain_denial(right, name, remedy)
                raise PermissionDenied(f"the handler {handler.name} may not use {name}: {reason}")

        output = handler.send_to
        if output is not None and output not in sources:
            try:
                client.describe(output)
            except NotFound:
                commands = f"`penstock queue create {output}` or `penstock topic create {output}`"
                raise NotFound(
                    f"the handler {handler.name} sends to {output}, which does not exist",
                    f"correct the name, start its reader, or run {commands}",
                ) from None
