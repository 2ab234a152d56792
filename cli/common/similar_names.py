"""Suggests what the user probably meant after naming a queue or other object that does not exist."""

import shlex
from difflib import get_close_matches
from typing import Final

import click

from ...common.errors import NotFound, PenstockError
from ...protocol.access import DEAD_SUFFIX, SCOPE_WORDS
from ...protocol.headers import COMMAND, FUNCTION
from ...protocol.refusal_texts import QUEUE_OR_TOPIC, parse_missing

# The object types that each command group works on.
KINDS: Final = {"queue": ["queue"], "job": ["queue"], "topic": ["topic"], "group": ["topic"]}
# For a missing object of these types, the hint suggests `penstock TYPE create NAME`.
CREATABLE_KINDS: Final = ("queue", "topic", "table")
# The minimum similarity, from 0 to 1, for suggesting an existing name. `wrok` and `work` score 0.75.
SIMILARITY_MIN: Final = 0.7


def add_name_suggestion(error: NotFound, context: click.Context) -> NotFound:
    """Return a NotFound error that suggests a similar existing name, and the command that lists all names.

    If no name is similar, the hint also says how to create the object. If `error` is not about a missing name, or the
    names cannot be listed, `error` is returned unchanged.
    """
    if (missing := parse_missing(error.message)) is None:
        return error

    # `noun` is the type of the missing object, as the error's message has it.
    noun, name = missing
    # The word after "penstock", such as "job", tells whether a queue or a topic was meant.
    group = context.command_path.split()[1]
    kinds = KINDS.get(group, ["queue", "topic"]) if noun == QUEUE_OR_TOPIC else [noun]
    message = f"there is no {' or '.join(kinds)} {name!r}"
    hint = f"see {' and '.join(f'`penstock {kind} list`' for kind in kinds)}"
    # Keep a hint about the token's scope, which may be hiding the object.
    if error.hint.startswith(SCOPE_WORDS):
        hint = f"{error.hint}; {hint}"

    try:
        names = _list_names(context, kinds)
    except PenstockError:
        return error

    # The user named the dead-letter queue of an existing queue. It is created only when a message dies.
    if name.removesuffix(DEAD_SUFFIX) in names:
        return NotFound(message, hint)
    if swapped_line := _swap_arguments(context, name, names):
        return NotFound(message, f"did you mean `{swapped_line}`?")
    if similar := get_close_matches(name, names, 1, SIMILARITY_MIN):
        return NotFound(f"{message}; did you mean {similar[0]!r}?", hint)

    if group == "job":  # Suggest starting the pool, because a queue created by hand would have no workers.
        hint = f"start its pool, which creates it: `{_format_pool_command(name)}`; or {hint}"
    elif kinds[0] in CREATABLE_KINDS:
        hint = f"{hint}; `penstock {kinds[0]} create {name}` creates it"
    return NotFound(message, hint)


def _swap_arguments(context: click.Context, name: str, names: list[str]) -> str:
    """Return the command line with its first two arguments swapped if the second is an existing name, or ""."""
    arguments = [param.name or "" for param in context.command.params if isinstance(param, click.Argument)]
    values = [value for argument in arguments if isinstance(value := context.params.get(argument), str)]
    if len(values) < 2 or values[0] != name or values[1] not in names:
        return ""
    return shlex.join([*context.command_path.split(), values[1], name, *values[2:]])


def _list_names(context: click.Context, kinds: list[str]) -> list[str]:
    with context.obj.connect(read_only=context.obj.local) as client:
        lists = {
            "table": client.list_tables, "schedule": client.schedules.list,
            "user": client.users.list, "role": client.users.roles,
        }  # fmt: skip
        if (list_objects := lists.get(kinds[0])) is not None:
            return [info.name for info in list_objects()]
        return [counts.name for counts in client.overview().queues.values() if counts.kind in kinds]


def _format_pool_command(queue: str) -> str:
    """Return the command that starts a pool for `queue`."""
    from ...client.jobs.commands import COMMANDS_QUEUE  # Imported late to keep startup fast.
    from ...client.jobs.functions import FUNCTIONS_QUEUE
    from ...client.jobs.idle import pool_command

    return pool_command(queue, {COMMANDS_QUEUE: COMMAND, FUNCTIONS_QUEUE: FUNCTION}.get(queue))
