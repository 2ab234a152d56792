"""The outlines of two versions of a task tell whether one version may accept what the other version has refused."""

import sys
import types

import pytest

from penstock.compute.tasks.outline import outline_task
from penstock.protocol.limits import OUTLINE_MAX, UNKNOWN_NAMES
from penstock.protocol.outlines import may_accept

ORDER = "from dataclasses import dataclass\n@dataclass\nclass Order:\n    count: int\n"


def outline(monkeypatch, parameters, classes="", code="1", options=""):
    module = types.ModuleType("outlined")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(f"{classes}\nfrom penstock import task\n@task(queue='q'{options})\ndef fit({parameters}): ...", vars(module))
    return outline_task(module.fit, {module.__name__}, code)


def test_a_task_whose_annotation_cannot_be_resolved_is_outlined_by_its_code(monkeypatch):
    """Only the jobs of this task may fail, as in 0.9.0, and not the start of the pool."""
    outlines = {outline(monkeypatch, "amount: 'Missing'", code=code, options=", typed=True") for code in "12"}
    assert len(outlines) == 2


@pytest.mark.parametrize(
    ("refusing", "other", "names", "is_handed_on"),
    [
        ("x", "x, scale=1", "x scale", True),
        ("x, scale", "x", "x", True),
        ("x", "y", "y", True),
        ("x", "x, **rest", "x scale", True),
        ("x: int", "x: int | str", "x", True),
        ("x: int", "x", "x", True),
        ("x", "x", "y", False),
        ("x", "x, scale=1", "x scael", False),
        ("x", "x, scale=1", "scale", False),
        ("x: int", "x: int, scale=1", "x", False),
        ("x: int, y: int", "x: int, y: str", "x y !x", False),
        ("x: int, **rest", "x: int, **rest", "x y !x", False),
        ("x: int = 1", "x: int = 2", "x", False),
    ],
)
def test_a_job_is_handed_on_only_if_the_difference_concerns_its_arguments(
    monkeypatch, refusing, other, names, is_handed_on
):
    other_outline = outline(monkeypatch, other, code="2")
    assert may_accept(other_outline, outline(monkeypatch, refusing), names.split()) == is_handed_on


@pytest.mark.parametrize("annotation", ["Order", "list[Order]", "Order | None"])
def test_the_class_of_an_argument_counts_and_other_code_does_not(monkeypatch, annotation):
    refusing = outline(monkeypatch, f"x: {annotation}", ORDER)
    assert not may_accept(outline(monkeypatch, f"x: {annotation}", ORDER + "def more(): ...", "2"), refusing, ["x"])
    for change in "    note: str = ''\n", "    def __post_init__(self): ...\n":
        assert may_accept(outline(monkeypatch, f"x: {annotation}", ORDER + change), refusing, ["x"])


@pytest.mark.parametrize(
    ("rule", "parameters", "options", "blamed"),
    [
        ("def check(x): assert x in (LIMIT, {'a', 'b'})", "x", ", validate=check", "(validate)"),
        ("def limit(): return LIMIT", "x", ", validate=lambda x: x < limit()", "(validate)"),
        (
            "import pydantic\nclass Order(pydantic.BaseModel):\n    n: int = pydantic.Field(le=LIMIT)",
            "x: Order",
            "",
            "x",
        ),
        (ORDER + "    def __post_init__(self): assert self.count < LIMIT", "x: Order", "", "x"),
    ],
)
def test_a_changed_limit_of_a_validator_counts(monkeypatch, rule, parameters, options, blamed):
    def outline_with(head):
        return outline(monkeypatch, parameters, f"{head}\n{rule}", head, options)

    refusing, names = outline_with("LIMIT = 5"), ["x", f"!{blamed}"]
    assert may_accept(outline_with("LIMIT = 9"), refusing, names)
    assert not may_accept(outline_with("LIMIT = 5\nOTHER = 1"), refusing, names)


def test_an_outline_does_not_load_a_lazy_object(monkeypatch):
    lazy = "loads = []\nclass Lazy:\n    __class__ = property(loads.append)\nMODEL = Lazy()\n"
    outline(monkeypatch, "x: Order", lazy + ORDER + "    def price(self): return MODEL.predict(self)")
    assert sys.modules["outlined"].loads == []


def test_an_annotation_that_cannot_be_evaluated_does_not_prevent_an_outline(monkeypatch):
    assert outline(monkeypatch, "x: Order", ORDER + "    steps: 'number of steps' = 1")


def test_a_task_that_checks_its_own_arguments_differs_whenever_the_code_does(monkeypatch):
    refusing = outline(monkeypatch, "**named")
    assert may_accept(outline(monkeypatch, "**named", code="2"), refusing, UNKNOWN_NAMES)
    assert not may_accept(outline(monkeypatch, "**named"), refusing, UNKNOWN_NAMES)


def test_a_task_with_very_many_parameters_has_a_short_outline(monkeypatch):
    parameters = ", ".join(f"parameter_{number}=0" for number in range(200))
    refusing, other = outline(monkeypatch, parameters), outline(monkeypatch, parameters + ", scale=1")
    assert len(other) <= OUTLINE_MAX
    assert may_accept(other, refusing, ["scale"])
    assert not may_accept(refusing, refusing, ["scale"])
