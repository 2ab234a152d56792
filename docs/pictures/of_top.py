"""The pictures of `penstock top`, drawn by the code that draws it at a terminal."""

import io
import time
from collections.abc import Sequence
from pathlib import Path

from rich.console import Console
from rich.text import Text

import penstock
from penstock.cli.live.figures import POOLS, QUEUES, History, take_sample
from penstock.cli.live.screen import draw, sort_queues
from penstock.cli.live.view import View

WIDTH = 104
REFRESHES = 26
INTERVAL_S = 1.0
# Without the web fonts that rich names: GitHub does not load them. The size is that of the picture as it is shown.
FORMAT = """\
<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}">
<style>
.{unique_id}-matrix {{ font-family: ui-monospace, "DejaVu Sans Mono", Menlo, Consolas, monospace;
  font-size: {char_height}px; line-height: {line_height}px; white-space: pre; }}
{styles}
</style>
<defs>{lines}</defs>
<rect width="{width}" height="{height}" rx="10" fill="#1b1f24"/>
<g transform="translate(9, 25)">{backgrounds}<g class="{unique_id}-matrix">{matrix}</g></g>
</svg>
"""


def take(endpoints: list[str], folder: Path) -> None:
    """Write top.svg, with the queues, and ranks.svg, with the pool, into the directory."""
    history = History(INTERVAL_S)
    queues, pools = View(), View(tab=POOLS)
    with penstock.connect(endpoints, name="top") as client:
        overview = client.overview()
        for _ in range(REFRESHES):
            time.sleep(INTERVAL_S)
            overview.refresh()
            sample = take_sample(client, overview, {QUEUES, POOLS})
            history.add(sample)
            queues.order = sort_queues(sample.queues, history, queues)
    _write(folder / "top.svg", draw(sample, history, queues, WIDTH, 24).lines)
    _write(folder / "ranks.svg", draw(sample, history, pools, WIDTH, 12).lines)


def _write(path: Path, lines: Sequence[Text]) -> None:
    console = Console(record=True, width=WIDTH, file=io.StringIO(), force_terminal=True, color_system="standard")
    for line in lines:
        console.print(line, no_wrap=True)
    path.write_text(console.export_svg(title="", code_format=FORMAT, unique_id=path.stem))
