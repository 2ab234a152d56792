"""A task with `bundle=True`. The test edits this file after the pool has read it."""

from pathlib import Path

import penstock


@penstock.task(queue="lab", bundle=True)
def bundled(tag):
    Path(tag).write_text('"the copy of the pool"')
