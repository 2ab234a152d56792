"""Creates the queues and topics that the configuration declares. It never changes or deletes one."""

import logging
from collections.abc import Sequence

from ...common.errors import PenstockError
from ...peers import commands as cmd
from ...protocol.queue_options import KEEP_RESULTS, OPTIONS, TABLE, is_same, lacks_declared_ttl, option_text
from ...protocol.version import KEEPING_PROTOCOL
from ..queues.queue import Queue
from .limit_checks import CREATION_CHECKS
from .turn_context import TurnContext

logger = logging.getLogger("penstock.daemon")


class DeclaredQueues:
    """The declarations of one configuration, which a primary compares with its state once in each term."""

    def __init__(self, commands: Sequence[cmd.Create] = (), needs_users: bool = False) -> None:
        self._commands = commands
        self._needs_users = needs_users
        self.compared = (0, 0)  # The term and the protocol of the latest comparison.

    def create_missing(self, context: TurnContext) -> None:
        """Create the declared queues and topics that do not exist, and log a warning for those that differ.

        If the broker is not ready for this yet, `compared` stays unchanged, so that the caller tries again.
        """
        state = context.state
        # Some options need users, which a new broker has after a moment.
        if self._commands and self._needs_users and not state.access.realm:
            return
        if state.protocol < KEEPING_PROTOCOL and any(KEEP_RESULTS in declared.options for declared in self._commands):
            return

        self.compared = (context.raft.term, state.protocol)
        for declared in self._commands:
            queue = state.queues.get(declared.name)
            if queue is None and declared.name not in state.tables:
                _create(context, declared)
            elif queue is not None and queue.kind == declared.kind:
                if state.protocol >= KEEPING_PROTOCOL and lacks_declared_ttl(queue.options._asdict(), declared.options):
                    context.propose(0, 0, cmd.Configure(queue.name, {"result_ttl_ms": queue.options.result_ttl_ms}))
                _warn_if_different(queue, declared)
            else:
                logger.warning(
                    "the configuration declares the %s %s, but that is a %s: choose another name",
                    declared.kind, declared.name, TABLE if queue is None else queue.kind,
                )  # fmt: skip


def _create(context: TurnContext, declared: cmd.Create) -> None:
    """Create a declared queue or topic, and log whether that succeeded."""
    try:
        # Check the configured limits. The broker itself sends the command, so there is no caller, session or sequence
        # number.
        CREATION_CHECKS[cmd.Create](context.state, declared, context.limits, None)
        answer = context.propose(0, 0, declared)
        problem = "" if answer.status == "ok" else f"{answer.body['message']} ({answer.body['hint']})"
    except PenstockError as error:
        problem = str(error)

    if problem:
        logger.error(
            "cannot create the %s %s, which the configuration declares: %s", declared.kind, declared.name, problem
        )
    else:
        logger.info("created the %s %s, which the configuration declares", declared.kind, declared.name)


def _warn_if_different(queue: Queue, declared: cmd.Create) -> None:
    """Log a warning if a queue's options differ from its declaration, and say how to resolve that."""
    stored = queue.options._asdict()
    differences = {name: value for name, value in declared.options.items() if not is_same(name, stored[name], value)}
    if not differences:
        return

    flags = " ".join(_format_flag(name, value) for name, value in differences.items())
    is_fixed = any(OPTIONS[name].fixed for name in differences)  # A fixed option cannot be changed later.
    logger.warning(
        "the %s %s keeps %s, which differs from the configuration: correct the file, or %s",
        queue.kind, queue.name, ", ".join(option_text(name, stored[name]) for name in differences),
        f"use a new {queue.kind}" if is_fixed else f"run `penstock {queue.kind} configure {queue.name} {flags}`",
    )  # fmt: skip


def _format_flag(name: str, value: object) -> str:
    flag, _, text = option_text(name, value).partition("=")
    return f"--{flag.replace('_', '-')} {'none' if value is None else text}"
