"""Every example of the manual runs, and prints what the page shows."""

import re

import pytest
from kit.examples import DOCS, MANUAL, PART, RECIPES, blocks, page_test
from kit.project import ROOT
from kit.reader import Reader, missing_line
from manual.pages import has_examples

WIDTH = 88  # characters that fit into a code block of the site on a laptop
RECIPES_CASE = pytest.param(RECIPES, id="recipes.md")


@pytest.mark.slow
@pytest.mark.parametrize("page", [*filter(has_examples, MANUAL), RECIPES_CASE])
def test_a_reader_can_follow_the_page(page, tmp_path):
    with Reader(tmp_path) as reader:
        reader.follow(page)


@pytest.mark.parametrize("page", [*MANUAL, RECIPES_CASE])
def test_the_examples_of_a_page_are_found_and_fit_on_the_screen(page):
    prose = PART.sub("", (DOCS / page).read_text())
    assert re.findall(r"\n\n {4,}\S.*", prose) == [], "put code between ``` lines, with its language"
    for block in blocks(page):
        if block.language != "comment":
            assert block.language, f"line {block.line}: name the language of the block"
            assert [line for line in block.text.splitlines() if len(line) > WIDTH] == []
        assert block.language != "console" or block.text.startswith("$ "), f"line {block.line}"
    for test in filter(None, [page_test(page), *(block.note("tested by ") for block in blocks(page))]):
        assert page.rpartition("/")[2] in (ROOT / test).read_text(), f"{test} does not read the page"


@pytest.mark.parametrize(
    ("shown", "missing"),
    [
        ("work/0  done  7 ms\n9\n", None),
        ("work/0 ...\n...\n", None),
        ("work/1  done  7 ms\n", "work/1  done  7 ms"),
        ("9\nwork/0 ...\n", "work/0 ..."),
        ("99\n", "99"),
    ],
)
def test_shown_output_has_to_be_printed_in_its_order(shown, missing):
    assert missing_line(shown, "waiting\nwork/0 done 1.2 s\n9\n") == missing
