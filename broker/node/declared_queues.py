"""Creates the queues and topics that the configuration declares, and applies the edits of their sections.

Only an edit changes an existing queue. Otherwise each restart and election would undo what operators have configured.
"""

import logging
from collections.abc import Mapping, Sequence
from typing import Any

from ...common.errors import PenstockError
from ...peers import commands as cmd
from ...protocol.queue_options import KEEP_RESULTS, OPTIONS, TABLE, is_same, lacks_declared_ttl, option_text
from ...protocol.version import KEEPING_PROTOCOL
from ..queues.queue import Queue
from .limit_checks import CREATION_CHECKS
from .turn_context import TurnContext

logger = logging.getLogger("penstock.daemon")

Sections = Mapping[str, Mapping[str, Any]]  # The packed options of each declared queue or topic, by name.


class DeclaredQueues:
    """The declarations of one configuration, which a primary compares with its state once in each term.

    `applied` has the sections as this node last applied them. Without it, no section counts as edited. `is_latest` says
    that the node was the primary when it read the configuration.
    """

    def __init__(
        self, commands: Sequence[cmd.Create] = (), needs_users: bool = False, applied: Sections | None = None,
        is_latest: bool = False,
    ) -> None:  # fmt: skip
        self._commands = commands
        self._needs_users = needs_users
        self._is_latest = is_latest
        self._sections: Sections = {declared.name: declared.options for declared in commands}
        self.applied = self._sections if applied is None else applied
        self.compared = (0, 0)  # The term and the protocol of the latest comparison.

    def has_option(self, queue: str, option: str) -> bool:
        """Return whether the configuration sets this option of a queue."""
        return option in self._sections.get(queue, ())

    def apply(self, context: TurnContext) -> None:
        """Create the missing queues and topics, apply edited options, and warn about the differences that remain.

        If the broker is not ready for this yet, `compared` stays unchanged, so that the caller tries again.
        """
        state = context.state
        # Some options need users, which a new broker has after a moment.
        if self._commands and self._needs_users and not state.access.realm:
            return
        if state.protocol < KEEPING_PROTOCOL and any(KEEP_RESULTS in declared.options for declared in self._commands):
            return

        self.compared = (context.raft.term, state.protocol)
        # A section that is missing in one start is no edit when it returns.
        applied = {name: section for name, section in self.applied.items() if name in state.queues}
        applied.update(self._sections)
        for declared in self._commands:
            queue = state.queues.get(declared.name)
            if queue is None and declared.name not in state.tables:
                _create(context, declared)
            elif queue is not None and queue.kind == declared.kind:
                if state.protocol >= KEEPING_PROTOCOL and lacks_declared_ttl(queue.options._asdict(), declared.options):
                    context.propose(0, 0, cmd.Configure(queue.name, {"result_ttl_ms": queue.options.result_ttl_ms}))
                applied[queue.name] = self._apply_edits(context, queue, declared.options)
                _warn_if_different(queue, declared)
            else:
                logger.warning(
                    "the configuration declares the %s %s, but that is a %s: choose another name",
                    declared.kind, declared.name, TABLE if queue is None else queue.kind,
                )  # fmt: skip
        self.applied = applied

    def _apply_edits(self, context: TurnContext, queue: Queue, section: Mapping[str, Any]) -> Mapping[str, Any]:
        """Configure the options that were added, changed or removed, and return the section that counts as applied."""
        previous = self.applied.get(queue.name, {})
        # A replica may have read its edit long ago, so it must not undo what an operator has configured since.
        may_override = self._is_latest or len(context.raft.members.everyone) == 1
        names = [
            name
            for name in sorted({*previous, *section})
            if _should_apply(queue, name, previous, section, may_override)
        ]
        if not names:
            return section

        # `result_ttl` alone would turn `keep_results` off.
        if "result_ttl_ms" in names and KEEP_RESULTS in section:
            names.append(KEEP_RESULTS)
        options = {name: section.get(name, OPTIONS[name].default) for name in names}
        unset = tuple(name for name in options if name not in section)
        problem = _propose(context, cmd.Configure(queue.name, options, unset))

        text = ", ".join(option_text(name, value) for name, value in options.items())
        if problem:
            logger.error(
                "cannot give the %s %s %s, as the configuration says: %s", queue.kind, queue.name, text, problem
            )
            return previous
        logger.info("the %s %s now has %s, because the configuration was edited", queue.kind, queue.name, text)
        return section


def _should_apply(
    queue: Queue, name: str, previous: Mapping[str, Any], section: Mapping[str, Any], may_override: bool
) -> bool:
    """Return whether an option was edited and should be applied.

    `may_override` lets a new value replace one that an operator has configured. A removed option never resets that.
    """
    option = OPTIONS.get(name)
    if option is None or option.fixed:
        return False
    if name in previous and name in section and is_same(name, previous[name], section[name]):
        return False

    is_as_declared = is_same(name, getattr(queue.options, name), previous.get(name, option.default))
    return is_as_declared or (may_override and name in section)


def _propose(context: TurnContext, command: cmd.Create | cmd.Configure) -> str:
    """Propose a command, and return why it was refused, or "" if it has succeeded."""
    try:
        # Check the configured limits. The broker itself sends the command, so there is no caller, session or sequence
        # number.
        CREATION_CHECKS[type(command)](context.state, command, context.limits, None)
        answer = context.propose(0, 0, command)
    except PenstockError as error:
        return str(error)
    return "" if answer.status == "ok" else f"{answer.body['message']} ({answer.body['hint']})"


def _create(context: TurnContext, declared: cmd.Create) -> None:
    """Create a declared queue or topic, and log whether that succeeded."""
    problem = _propose(context, declared)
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
