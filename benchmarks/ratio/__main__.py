"""Compare the speed of two revisions: `make bench-ratio AGAINST=REVISION`.

The revisions are measured alternately, so that background load affects both equally. Each round runs them in the order
before, now, now, before, and yields one ratio. The ratio always compares speeds, so a value above 1 means faster, even
for cases that measure a duration.

A case gets further rounds while the interval of its ratio includes the floor. It fails if the whole interval is below
the floor. If the interval still includes the floor after the last round, the case is "undecided", which is no failure.
"""

import json
import signal
import sys
import tempfile
from pathlib import Path
from types import FrameType
from typing import Any

import click

from .cases import CASES, DEFAULT, CannotMeasure, chosen
from .figures import Pair, ratio_of
from .revision import Revision, checked_out

REPOSITORY = Path(__file__).resolve().parents[2]
LINE = "{case:<16} {before:>14} {now:>14} {ratio:>6}  {interval:<14} {confidence:>10} {rounds:>6}  {verdict}"


@click.command(help=__doc__)
@click.argument("against")
@click.option("--of", help="The revision to examine.  [default: the files as they are]")
@click.option(
    "--cases", default="", help=f"Which of {', '.join(CASES)}, separated by commas.  [default: {', '.join(DEFAULT)}]"
)
@click.option("--rounds", default=6, show_default=True, type=click.IntRange(1), help="Each runs both sides twice.")
@click.option("--max-rounds", default=20, show_default=True, type=click.IntRange(1), help="For an undecided case.")
@click.option("--floor", default=0.95, show_default=True, type=click.FloatRange(0), help="The lowest acceptable ratio.")
@click.option("--json", "as_json", is_flag=True, help="An object a line, with the ratio of every round.")
def main(against: str, of: str | None, cases: str, rounds: int, max_rounds: int, floor: float, as_json: bool) -> None:
    signal.signal(signal.SIGTERM, _exit)
    try:
        names = chosen(cases)
        with tempfile.TemporaryDirectory(prefix="penstock-ratio-") as folder:
            before = _prepared(against, Path(folder) / "before")
            now = _prepared(of, Path(folder) / "now")
            click.echo(f"before: {before.name}\nnow:    {now.name}", err=True)
            slower = False
            if not as_json:
                heads = {name: name for name in ("case", "before", "now", "ratio", "interval", "confidence", "rounds")}
                click.echo(LINE.format(**heads, verdict=f"at least {floor:g}"))
            for name in names:
                row = measure(name, before, now, rounds, max(rounds, max_rounds), floor)
                slower = slower or not row["ok"]
                click.echo(json.dumps(row) if as_json else _line(row))
    except CannotMeasure as fault:
        raise click.UsageError(str(fault)) from fault
    sys.exit(int(slower))


def _prepared(revision: str | None, folder: Path) -> Revision:
    if revision is None:
        return Revision("the files as they are", REPOSITORY, folder)
    name, code = checked_out(REPOSITORY, revision, folder)
    return Revision(name, code, folder)


def measure(name: str, before: Revision, now: Revision, rounds: int, max_rounds: int, floor: float) -> dict[str, Any]:
    """Measure a case for at least `rounds` rounds, and then until its verdict is clear."""
    case = CASES[name]
    ratios: list[float] = []
    figures: dict[Revision, list[float]] = {before: [], now: []}
    for number in range(1, max_rounds + 1):
        click.echo(f"{name}: round {number} of {rounds if number <= rounds else f'at most {max_rounds}'}", err=True)
        speeds = []
        for side in (before, now, now, before):
            row = side.bench(name, case)
            speeds.append(case.speed(row))
            figures[side].append(float(row[case.figure]))
        ratios.append(Pair((speeds[0], speeds[3]), (speeds[1], speeds[2])).ratio)
        ratio = ratio_of(ratios)
        verdict = ratio.judge(floor)
        if number >= rounds and verdict != "undecided":
            break
    return {
        "case": name, "figure": case.figure, "before": _middle(figures[before]), "now": _middle(figures[now]),
        "ratio": round(ratio.median, 4), "low": round(ratio.low, 4), "high": round(ratio.high, 4),
        "confidence": round(ratio.confidence, 4), "verdict": verdict, "ok": verdict != "NO",
        "ratios": [round(each, 4) for each in ratios],
    }  # fmt: skip


def _middle(figures: list[float]) -> float:
    return sorted(figures)[len(figures) // 2]


def _line(row: dict[str, Any]) -> str:
    unit = " ms" if row["figure"].endswith("_ms") else "/s"
    shown = {key: f"{row[key]:,.3f}{unit}" if unit == " ms" else f"{row[key]:,.0f}{unit}" for key in ("before", "now")}
    interval = f"{row['low']:.3f}-{row['high']:.3f}"
    numbers = {"ratio": f"{row['ratio']:.3f}", "interval": interval, "confidence": f"{row['confidence']:.0%}"}
    return LINE.format(case=row["case"], **shown, **numbers, rounds=len(row["ratios"]), verdict=row["verdict"])


def _exit(number: int, frame: FrameType | None) -> None:
    raise SystemExit(128 + number)


if __name__ == "__main__":
    main()
