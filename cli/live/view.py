"""The user's choices in `penstock top`, and how key presses change them."""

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

    `is_typing` is true while the user types a filter, and `is_frozen` while the display is frozen. `selected` is the
    name of the selected queue, if any, and `is_opened` is true while its jobs are shown. `scroll` is the number of
    lines scrolled off the top.
    """

    tab: str = QUEUES
    sort: str = "out"
    filter: str = ""
    is_typing: bool = False
    is_frozen: bool = False
    selected: str = ""
    is_opened: bool = False
    scroll: int = 0
    has_quit: bool = False
    order: list[str] = field(default_factory=list)  # The queue names in the order in which they were last shown.

    @property
    def page(self) -> str:
        """The current page: the name of a tab, or JOBS for the jobs of the selected queue."""
        return JOBS if self.is_opened else self.tab

    def press(self, key: str) -> None:
        """Handle a key press. `key` is a character or the name of a special key."""
        if self.is_typing:
            self._edit_filter(key)
        elif key in ("q", "Q"):
            self.has_quit = True
        elif key in MOVES:
            self._move(MOVES[key])
        elif key.isdecimal() and 1 <= int(key) <= len(TABS):
            self._switch_tab(TABS[int(key) - 1])
        elif key == "\t":
            self._switch_tab(TABS[(TABS.index(self.tab) + 1) % len(TABS)])
        elif key == " ":
            self.is_frozen = not self.is_frozen
        elif key == "/":
            self.is_typing = True
        elif key == ESCAPE:
            if self.is_opened:
                self.is_opened = False
            else:
                self.selected = self.filter = ""
        elif self.tab == QUEUES and key == ENTER and self.order:
            self.selected = self.selected or self.order[0]
            self.is_opened = not self.is_opened
        elif self.tab == QUEUES and key in SORTS:
            self.sort = SORTS[key]
            # Forget the old order, which would otherwise break ties between similar rates.
            self.order = []
            self.scroll = 0

    def _edit_filter(self, key: str) -> None:
        if key in (ENTER, ESCAPE):
            self.is_typing = False
            self.filter = self.filter if key == ENTER else ""
        elif key == BACKSPACE:
            self.filter = self.filter[:-1]
        elif len(key) == 1 and key.isprintable():
            self.filter += key
        self.scroll = 0

    def _switch_tab(self, tab: str) -> None:
        self.tab = tab
        self.is_opened = False
        self.scroll = 0

    def _move(self, lines: int) -> None:
        if self.page != QUEUES:
            self.scroll = max(0, self.scroll + lines)
        elif self.order:
            index = self.order.index(self.selected) + lines if self.selected in self.order else 0
            self.selected = self.order[min(max(0, index), len(self.order) - 1)]
