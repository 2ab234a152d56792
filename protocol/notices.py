"""The table in which the broker keeps requests for notices, and the notices that have yet to be sent.

The broker adds a *watch* when a user asks to be notified. The sender (`cli/notify/`) turns watches into notices.
"""

from collections.abc import Collection
from typing import Final

from ..common.errors import NotFound, shown

NOTICES: Final = "penstock.notices"
WATCHES: Final = "watch/"  # The key of a watch continues with the user's id, the destination and a digest of the jobs.
OUTBOX: Final = "outbox/"  # The key of a notice continues with its id.
# The key continues with the id of a notice. The row maps each recipient that was tried to its error, or to None if the
# recipient has the notice.
TRIED: Final = "tried/"
RANGES_MAX: Final = 1_000  # The most ranges of jobs in one watch.


def check_destination(name: str, destinations: Collection[str]) -> None:
    """Raise NotFound unless the broker's configuration has this destination."""
    if name not in destinations:
        choices_hint = f"give one of {', '.join(sorted(destinations))}, or " if destinations else ""
        raise NotFound(
            f"there is no destination {shown(name)}",
            f'{choices_hint}add [notify.{name}] with email = "you@example.org" to daemon.toml, and restart the broker',
        )
