"""Formats the tables of the performance page. Each cell has the median of the rounds and their range."""

from collections.abc import Iterable
from statistics import median


def format_number(value: float) -> str:
    """Round to three significant digits, without an exponent."""
    rounded = float(f"{value:.3g}")
    if rounded >= 100:
        return f"{rounded:,.0f}"
    return f"{rounded:.1f}" if rounded >= 10 else f"{rounded:.2f}"


def format_cell(rounds: Iterable[float], unit: str = "") -> str:
    """Return the median with its unit, followed by the lowest and the highest value in parentheses."""
    values = sorted(rounds)
    return f"{format_number(median(values))}{unit} ({format_number(values[0])}\N{EN DASH}{format_number(values[-1])})"
