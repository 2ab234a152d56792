"""The generated reference has every public name and command, and each of them is documented."""

import inspect
import re
import runpy
import subprocess
import sys
from functools import cached_property

import click
import pytest
from kit.examples import DOCS

import penstock
import penstock.testing
from penstock.cli.main import cli
from penstock.client.types.message_options import ArrayOptions, JobOptions
from penstock.client.types.queues import QueueOptions, TableOptions, TopicOptions


@pytest.fixture(scope="module")
def reference():
    return runpy.run_path(str(DOCS / "site" / "reference.py"))


def test_every_public_name_is_in_the_reference(reference):
    found = re.findall(r"^::: \S+\.(\w+)$", "".join(reference["python_pages"]().values()), re.MULTILINE)
    assert {*penstock.__all__, *penstock.testing.__all__} - {*found} == {"__version__"}


def public_code(reference):
    """Yield the name and the object of each public class, function, method and property."""
    for each in reference["public_objects"]():
        yield each.__name__, each
        own = [base for base in getattr(each, "__mro__", ()) if base.__module__.startswith("penstock")]
        for name, member in {name: member for base in reversed(own) for name, member in vars(base).items()}.items():
            is_code = inspect.isfunction(member) or isinstance(member, property | cached_property | classmethod)
            if is_code and not name.startswith(("_", "from_body", "from_line")):
                yield f"{each.__name__}.{name}", getattr(each, name)


def test_every_public_name_has_a_docstring_that_names_no_source_file(reference):
    docstrings = {name: inspect.getdoc(code) if "." in name else code.__doc__ for name, code in public_code(reference)}
    assert len(docstrings) > 500
    assert [name for name, text in docstrings.items() if not text] == []
    assert [name for name, text in docstrings.items() if re.search(r"`\w+/[\w/]+\.py`", text)] == []


def test_the_annotations_of_every_public_name_can_be_evaluated(reference):
    """`inspect.signature`, and so most tools that wrap a function, would fail for a name under TYPE_CHECKING."""
    failures = []
    for name, code in public_code(reference):
        function = getattr(code, "fget", None) or getattr(code, "func", code)  # This looks into properties.
        try:
            inspect.get_annotations(function)
            inspect.get_annotations(vars(function).get("__init__", len))
        except (NameError, TypeError) as error:
            failures.append(f"{name}: {error}")
    assert failures == []


RESOLVE_ANNOTATIONS = """
import inspect, typing, penstock, penstock.testing

assert typing.get_type_hints(penstock.Executor.submit)["return"] is penstock.JobFuture
count = 0
for module in penstock, penstock.testing:
    for value in [getattr(module, name) for name in module.__all__]:
        names = [name for name in dir(value) if name[0] != "_" or name[-2:] == "__"] if inspect.isclass(value) else []
        for member in [value, *(inspect.getattr_static(value, name) for name in names)]:
            member = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
            if member is value and inspect.isclass(value) or inspect.isfunction(member):
                typing.get_type_hints(member)
                count += 1
print(count)
"""


@pytest.mark.slow
def test_the_type_hints_of_all_public_names_can_be_resolved_in_a_new_process():
    """In this process, an import by another test could define a missing name."""
    ended = subprocess.run([sys.executable, "-P", "-c", RESOLVE_ANNOTATIONS], capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    assert int(ended.stdout) > 500


@pytest.mark.parametrize("name", ["bind", "abind"])
def test_the_signatures_of_a_handler_can_be_read(name):
    handler = penstock.handler("orders")(lambda order: None)
    assert "producer" in inspect.signature(getattr(handler, name)).parameters


def names_of(command, name):
    yield name
    if isinstance(command, click.Group):
        context = click.Context(command)
        for each in command.list_commands(context):
            if not (below := command.get_command(context, each)).hidden:
                yield from names_of(below, f"{name} {each}")


@pytest.mark.slow
def test_every_command_is_in_the_reference(reference):
    found = re.findall(r"^#+ (penstock.*)$", "".join(reference["command_pages"]().values()), re.MULTILINE)
    assert sorted(found) == sorted(names_of(cli, "penstock"))


def parameters_of(function):
    return inspect.signature(function).parameters.keys() - {"self", "function", "unknown"}


def test_the_page_of_options_is_complete_and_up_to_date(reference):
    page = reference["OPTIONS_PAGE"].read_text()
    assert page == reference["options_page"](), "run `make docs-options`"

    sections = dict(part.split("\n", 1) for part in page.split("\n## ")[1:])
    other_functions = sections.pop("Other functions")
    columns = {title: "".join(re.findall(r"^\| (`.*?) \|", text, re.M)) for title, text in sections.items()}
    listed = {title: set(re.findall(r"\w+", column)) for title, column in columns.items()}
    assert listed == {
        "Tasks": parameters_of(penstock.task),
        "Jobs": JobOptions.__annotations__.keys(),
        "Job arrays": ArrayOptions.__annotations__.keys() - JobOptions.__annotations__.keys(),
        "Queues": QueueOptions.__annotations__.keys(),
        "Topics": TopicOptions.__annotations__.keys(),
        "Tables": TableOptions.__annotations__.keys(),
    }
    rows = re.findall(r"^\| `help\(penstock\.(\S+)\)` \| (.*) \|$", other_functions, re.M)
    assert {function: set(re.findall(r"\w+", names)) for function, names in rows} == {
        "Client.producer": parameters_of(penstock.Client.producer),
        "Client.consumer": parameters_of(penstock.Client.consumer),
        "connect": parameters_of(penstock.connect),
    }
    assert all(counts.keys() <= listed[title] for title, counts in reference["SENTENCES"].items())
