"""One audit hook for all listeners, because each further hook slows down functions such as `id` and `deepcopy`."""

import sys
from collections.abc import Callable, Iterable
from typing import Any, Final

Listener = Callable[[str, tuple[Any, ...]], None]

_listeners: Final[dict[str, list[Listener]]] = {}


def listen(events: Iterable[str], listener: Listener) -> None:
    """Call `listener` for these audit events, until the process exits."""
    listeners = _listeners  # The hook also runs while Python exits and clears this module's globals.

    def hook(event: str, args: tuple[Any, ...]) -> None:
        if event in listeners:
            for event_listener in listeners[event]:
                event_listener(event, args)

    if not listeners:  # Only the first call installs the hook.
        sys.addaudithook(hook)
    for event in events:
        listeners.setdefault(event, []).append(listener)
