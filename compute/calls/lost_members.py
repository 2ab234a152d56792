"""Refuses arguments in which a member of an enum has become a plain value that it does not equal.

`unpack` returns the plain value of a member whose class is not loaded. That suits a reader that prints the value, but a
function that tests `speed is Speed.EXPRESS` would silently take the wrong branch.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any

from ...client.values.plain_values import iterate_parts
from ...common.errors import InvalidArgument
from ...protocol.values import LostMember, lost_members


def read_with_members[T](read: Callable[..., T], *args: Any) -> T:
    """Return the result of a function that unpacks values. Raises InvalidArgument if a member is lost."""
    lost: list[LostMember] = []
    with lost_members.set(lost):
        value = read(*args)
    if lost:
        check_rebuilt(lost, ())
    return value


def check_rebuilt(lost: Iterable[LostMember], arguments: Any) -> None:
    """Raise InvalidArgument unless annotations have rebuilt each lost member, perhaps as a class of another module."""
    members = [part for part in iterate_parts(arguments) if isinstance(part, Enum)]
    available = Counter[tuple[str, str | None]]((type(member).__name__, member.name) for member in members)
    for module, path, name in lost:
        key = path.rpartition(".")[2], name
        if not available[key]:
            raise InvalidArgument(
                f"an argument has {path}.{name} from the module {module}, but the worker has not loaded that member",
                f"import {path} at the top of the tasks' module, and not inside a function or under TYPE_CHECKING",
            )
        available[key] -= 1
