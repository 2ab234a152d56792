"""A planted bug must be found. These take a few seeds each; `make drill-mutants` looks for all of them."""

import re
from inspect import signature
from pathlib import Path
from typing import Any

import pytest
from kit.examples import all_code

from sim.mutants import BUGS, hunt
from sim.planting import function_of

pytestmark = pytest.mark.slow


FOUND_SOON = (
    "an append is acknowledged before it is on disk",
    "entries of earlier terms are committed by counting",
    "votes are granted without comparing logs",
    "a replica never fetches missing entries",
    "a reply leaves before its entry is committed",
    "a node with an older copy of its disk is accepted",
    "a deposed primary keeps its uncommitted state",
    "a new primary expires leases before it knows what is committed",
    "the time without a primary counts against leases",
    "a repeated request is carried out again",
    "a checkpoint contains what is not committed",
    "a checkpoint lacks the replies of sessions",
    "the checksum of an entry is not checked",
    "a message that dies does not reach the dead letters",
    "the dead letters of one group come back to another",
    "a full queue accepts one batch more",
    "a local read returns what is not committed",
    "a record of the journal is not flushed",
    "an old record of the journal is taken for a new one",
    "a torn record of the journal is believed",
    "thinning does not count the references",
    "later jobs overtake a merged request",
    "the ids of merged jobs are permuted",
    "clients are not told about a slow commit",
    "a message that is still arriving counts as silence",
    "arriving bytes confirm the primary's entries",
    "a primary counts a flush before it has ended",
    "a primary writes to its journal during a flush",
    "a primary confirms what only the replicas have flushed",
)


@pytest.mark.long_except("an append is acknowledged before it is on disk")
@pytest.mark.parametrize(  # these test the simulation and not the product, so a sample is enough for each commit
    "name", [pytest.param(name, marks=[pytest.mark.long] if at % 8 else []) for at, name in enumerate(FOUND_SOON)]
)
def test_the_simulation_finds_a_planted_bug(name: str) -> None:
    assert hunt(name, seeds_max=30) is not None


@pytest.mark.parametrize("name", BUGS)
def test_the_functions_that_a_planted_bug_replaces_exist_and_take_its_arguments(name: str) -> None:
    """Flags are given by name."""
    for function, wrong in BUGS[name].wrong.items():
        parameters = signature(function_of(function)).parameters.values()
        signature(wrong).bind("right", *(each for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD))
        flags = {each.name for each in parameters if each.annotation == "bool"}
        names = signature(wrong).parameters
        assert flags <= names.keys() or any(each.kind is each.VAR_POSITIONAL for each in names.values())


def test_the_page_about_the_simulation_shows_how_a_bug_is_planted() -> None:
    (text,) = all_code("internals/simulation.md")
    planted, calls = [], []

    def plant(name: str, rule: int, function: str, feature: str) -> Any:
        assert (BUGS[name].rule, [*BUGS[name].wrong], BUGS[name].feature) == (rule, [function], feature)
        return planted.append

    exec(text, {"plant": plant})
    planted[0](lambda *given: calls.append(given), "queue", 5, 100)
    assert calls == [("queue", 0, 100)]


def test_the_planted_bugs_that_the_page_about_replication_names_exist() -> None:
    page = (Path(__file__).parents[2] / "docs" / "internals/replication.md").read_text()
    named = {name for some in re.findall(r"Planted bugs?:\n\n((?:- .+\n)+)", page) for name in some[2:-1].split("\n- ")}
    assert len(named) > 10
    assert named <= BUGS.keys()
