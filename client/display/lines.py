"""Renders tables, bars and sparklines as lines for a terminal of a given width.

Much of the text comes from other users, so every string goes through `fit`. That escapes control characters and makes
the string fill exactly its cells, even if it has wide characters.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rich.cells import cell_len, set_cell_size
from rich.text import Text

from ...common.errors import visible

Part = str | tuple[str, str]  # A string, or a string and its style.
GAP: Final = 2  # The number of spaces between columns.
PROGRESS_WIDTH: Final = 13  # The width of a job's progress bar and percentage, in cells.
TICKS: Final = "▁▂▃▄▅▆▇█"
HEADER = "reverse"
SELECTED = "bold reverse"
DIM = "dim"


@dataclass(frozen=True)
class Column[R]:
    """A table column.

    `text` and `style` return the content and style for a row. On a narrow terminal, the column with the highest
    `hide_rank` is hidden first, and 0 means never. `is_left` aligns the text to the left.
    """

    title: str
    min_width: int
    text: Callable[[R], str]
    style: Callable[[R], str] = lambda row: ""
    max_width: int = 0
    hide_rank: int = 0
    is_left: bool = False


def one_line(text: str) -> str:
    """Return untrusted text as one line with its control characters escaped."""
    return visible(text).replace("\t", " ").replace("\n", " ")


def fit(text: str, width: int, is_left: bool = True) -> str:
    """Truncate or pad `text` to exactly `width` cells."""
    text = one_line(text)
    if (length := cell_len(text)) > width:
        return set_cell_size(text, max(0, width - 1)) + "…" * min(1, width)
    space = " " * (width - length)
    return text + space if is_left else space + text


def format_bar(fraction: float, width: int) -> str:
    filled_cells = round(width * min(1.0, max(0.0, fraction)))
    return "█" * filled_cells + "░" * (width - filled_cells)


def format_progress(fraction: float | None) -> str:
    """Return a progress bar with a percentage, PROGRESS_WIDTH cells wide, or "" if the job reports no progress."""
    return "" if fraction is None else f"{format_bar(fraction, PROGRESS_WIDTH - 5)} {fraction:>4.0%}"


def sparkline(values: Sequence[float], width: int) -> str:
    """Return a sparkline of the last `width` values, scaled to the largest, with the newest on the right."""
    recent_values = values[-width:] if width else ()
    largest = max(recent_values, default=0.0)
    ticks = "".join(TICKS[min(7, int(8 * value / largest))] if value > 0 else " " for value in recent_values)
    return ticks.rjust(width)


def compute_widths(columns: Sequence[Column[Any]], width: int) -> dict[int, int]:
    """Return the width of each column that fits into `width` cells, keyed by its index.

    The widths depend only on the terminal, so columns do not move when the values change.
    """
    indexes = list(range(len(columns)))  # The columns that are still shown.

    def spare_cells() -> int:
        """Return the cells that are left if each column has its minimum width. The last column needs no gap."""
        return width - sum(columns[index].min_width + GAP for index in indexes) + GAP

    # While the columns do not fit, hide the one with the highest `hide_rank`. Stop if only rank 0 is left.
    while (
        spare_cells() < 0
        and columns[least_important := max(indexes, key=lambda index: columns[index].hide_rank)].hide_rank
    ):
        indexes.remove(least_important)

    # Start from the minimum widths, and hand out the spare cells from left to right, up to each `max_width`.
    width_by_index = {index: columns[index].min_width for index in indexes}
    spare_count = spare_cells()
    for index, min_width in width_by_index.items():
        if spare_count < 0:  # Even the essential columns do not fit, so shrink this column, down to one cell.
            adjustment = max(spare_count, 1 - min_width)
        else:
            adjustment = min(spare_count, max(0, columns[index].max_width - min_width))
        width_by_index[index] += adjustment
        spare_count -= adjustment
    return width_by_index


def render_table[R](
    columns: Sequence[Column[R]], rows: Iterable[R], width: int, selected: R | None = None
) -> list[Text]:
    """Return a header line followed by one line for each row. The row that equals `selected` is highlighted."""
    width_by_index = compute_widths(columns, width)
    titles = (fit(columns[index].title, cells, columns[index].is_left) for index, cells in width_by_index.items())
    lines = [Text(fit((" " * GAP).join(titles), width), HEADER)]

    for row in rows:
        line = Text()
        for index, cells in width_by_index.items():
            column = columns[index]
            line.append(fit(column.text(row), cells, column.is_left), column.style(row)).append(" " * GAP)
        if selected is not None and row == selected:
            line.stylize(SELECTED)
        lines.append(line)
    return lines


def render_parts(parts: Iterable[Part], width: int) -> Text:
    """Return a line with `parts`, separated by gaps. Stop at the first part that does not fit into `width`."""
    line = Text()
    for part in parts:
        text, style = (part, "") if isinstance(part, str) else part
        text = one_line(text)
        gap = " " * (GAP if line.plain else 0)  # The first part needs no gap.
        if line.cell_len + len(gap) + cell_len(text) > width:
            break
        line.append(gap).append(text, style)
    return line
