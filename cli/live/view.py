"""The user's choices in `penstock top`, and how key presses change them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from .figures import JOBS, QUEUES, TABS

SORTS: Final = {"r": "ready", "l": "leased", "d": "dead", "i": "in", "o": "out", "n": "name", "a": "age"}
ESCAPE = "escape"
ENTER = "enter"
BACKSPACE = "backspace"
MOVES: Final = {"up": -1, "down": 1, "page up": -10, "page down": 10, "home": -(10**9), "end": 10**9}


@dataclass
class View:
    """The display state of `penstock top`.

    `typing` is true while the user types a filter, and `held` while the display is frozen. `selected` is the name of
    the selected queue, if any, and `opened` is true while its jobs are shown. `scroll` is the number of lines scrolled
    off the top.
    """

    tab: str = QUEUES
    sort: str = "out"
    filter: str = ""
    typing: bool = False
    held: bool = False
    selected: str = ""
    opened: bool = False
    scroll: int = 0
    ended: bool = False
    order: list[str] = field(default_factory=list)  # The queue names in the order in which they were last shown.

    @property
    def page(self) -> str:
        """The current page: the name of a tab, or JOBS for the jobs of the selected queue."""
        return JOBS if self.opened else self.tab

    def press(self, key: str) -> None:
        """Handle a key press. `key` is a character or the name of a special key."""
        if self.typing:
            self._type(key)
        elif key in ("q", "Q"):
            self.ended = True
        elif key in MOVES:
            self._move(MOVES[key])
        elif key.isdecimal() and 1 <= int(key) <= len(TABS):
            self._show(TABS[int(key) - 1])
        elif key == "\t":
            self._show(TABS[(TABS.index(self.tab) + 1) % len(TABS)])
        elif key == " ":
            self.held = not self.held
        elif key == "/":
            self.typing = True
        elif key == ESCAPE:
            if self.opened:
                self.opened = False
            else:
                self.selected = self.filter = ""
        elif self.tab == QUEUES and key == ENTER and self.order:
            self.selected = self.selected or self.order[0]
            self.opened = not self.opened
        elif self.tab == QUEUES and key in SORTS:
            self.sort = SORTS[key]
            self.order = []
            self.scroll = 0

    def _type(self, key: str) -> None:
        if key in (ENTER, ESCAPE):
            self.typing = False
            self.filter = self.filter if key == ENTER else ""
        elif key == BACKSPACE:
            self.filter = self.filter[:-1]
        elif len(key) == 1 and key.isprintable():
            self.filter += key
        self.scroll = 0

    def _show(self, tab: str) -> None:
        self.tab = tab
        self.opened = False
        self.scroll = 0

    def _move(self, lines: int) -> None:
        if self.page != QUEUES:
            self.scroll = max(0, self.scroll + lines)
        elif self.order:
            index = self.order.index(self.selected) + lines if self.selected in self.order else 0
            self.selected = self.order[min(max(0, index), len(self.order) - 1)]
