"""Tells which test runs which examples of a page. A page is a path in docs/, or an absolute path."""

from kit.examples import blocks, page_test

RUNNABLE = ("console", "python", "pycon")


def has_examples(page):
    """Return whether a page has examples that no test of its own runs, so that a `Reader` has to follow it."""
    own = [block for block in blocks(page) if block.is_run and block.note("tested by ") is None]
    return page_test(page) is None and any(block.language in RUNNABLE for block in own)
