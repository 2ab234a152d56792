"""Parses the sections [queues.NAME] and [topics.NAME] of the configuration."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from difflib import get_close_matches
from typing import Any, Final

from ..common.errors import InvalidArgument
from ..peers.commands import Create
from ..protocol.kinds import Name
from ..protocol.queue_options import (
    OPTIONS,
    QUEUE,
    TOPIC,
    Options,
    check_fairness,
    check_not_reserved,
    check_options,
    check_result_queue,
    pack_options,
)
from .config import Declared

NO_LIMIT: Final = "none"  # TOML has no null.


def read_declared(tables: Mapping[str, Any]) -> tuple[Declared, Declared]:
    """Return the declared queues and topics. Raises InvalidArgument, with the name of the key."""
    queues = tables.get("queues", {})
    topics = tables.get("topics", {})
    if duplicates := sorted(queues.keys() & topics.keys()):
        raise InvalidArgument(
            f"queues.{duplicates[0]} and topics.{duplicates[0]} have the same name", "rename one of them"
        )
    return (
        Declared(tuple(_read_section(QUEUE, *item) for item in queues.items())),
        Declared(tuple(_read_section(TOPIC, *item) for item in topics.items())),
    )


def _read_section(kind: str, name: str, table: Any) -> Create:
    """Check one section [queues.NAME] or [topics.NAME], and return the command that creates the queue or topic."""
    section = f"{kind}s.{name}"
    options = dict[str, Any]()
    with _prefix_errors(section):
        if not isinstance(table, dict):
            raise InvalidArgument("this is not a section", f"write [{kind}s.orders], and the options below it")
        if subsections := [key for key, value in table.items() if isinstance(value, dict)]:
            raise InvalidArgument(
                f"{subsections[0]} is a section", f'put a name with dots in quotes: [{kind}s."eu.orders"]'
            )
        check_not_reserved(Name().pack(name, "the name"), "the name")

    for key, value in table.items():
        with _prefix_errors(f"{section}.{key}"):
            valid_names = [option.user_name for option in OPTIONS.values() if kind in option.of]
            if key not in valid_names:
                matches = get_close_matches(key, valid_names, 1, cutoff=0.8)
                hint = f"did you mean {matches[0]}?" if matches else f"the options are {', '.join(valid_names)}"
                raise InvalidArgument(f"a {kind} has no such option", hint)
            # Convert the option from the form that users write to the form of the protocol, and validate it.
            options |= check_options(pack_options({key: None if value == NO_LIMIT else value}), kind)

    # Check the options that depend on each other.
    with _prefix_errors(section):
        check_result_queue(name, Options(**options))
        check_fairness(Options(**options))
    # True means that a user has chosen the options, and not a task.
    return Create(name, kind, options, True)


@contextmanager
def _prefix_errors(key: str) -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise InvalidArgument(f"{key}: {error.message}", error.hint) from error
