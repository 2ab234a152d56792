"""docs/reference/errors.md has exactly the exceptions, exit codes and environment variables of the code."""

import ast
import inspect
import re
from collections import defaultdict

import click
import pytest
from kit.project import ROOT

import penstock
import penstock.testing
from penstock.cli import main
from penstock.cli.common import exit_codes
from penstock.cli.common.options import name_variables_after_options
from penstock.common.errors import ERRORS
from penstock.compute.process.resources import GPU_VARIABLES

PAGE = (ROOT / "docs/reference/errors.md").read_text()
NOT_PRODUCT = {"benchmarks", "docs", "examples", "tests"}

# With these variables, one process of Penstock informs another process that it starts. Users neither set nor read them.
INTERNAL = re.compile(
    r"PENSTOCK_("
    r"POOL(_CODE|_CONFINEMENT|_DIGESTS|_HANDOVER|_IS_CONFINED|_JOURNAL|_TMPDIR)?"  # a pool
    r"|WATCHER|PLACES|LENDER_QUEUES"  # the ranks of a pool
    r"|MPI_IS_OPTIONAL|NODE_LOG|STEP_HOLDS_NO_CPUS"  # the process that starts a pool
    r"|SETUP(_FILES|_PATH|_WARNINGS)?|OF_SETUP|(LIBRARY_)?PATH_BEFORE_SETUP|SOURCED"  # an executor's `setup`
    r"|LOOKED_AT|FORECAST_SERIES"  # `penstock look` and `penstock demo forecast`
    r")"
)


def read_section(heading):
    return re.split(r"\n#+ ", PAGE.partition(f"# {heading}\n")[2])[0]


def read_rows(heading):
    """Return the cells of each row of the table in a section."""
    _, *rows = re.findall(r"^\|( .*)\|$", read_section(heading), re.MULTILINE)
    return [[cell.strip() for cell in row.split("|")] for row in rows]


def find_code(text):
    return re.findall(r"`([^`]+)`", text)


def read_names(heading):
    """Return the names in the first column of the table in a section."""
    return sorted(name for row in read_rows(heading) for name in find_code(row[0]))


def find_exceptions(module):
    """Return the public exceptions of a module by name. Warning classes are exceptions too."""
    members = {name: getattr(module, name) for name in module.__all__}
    return {name: each for name, each in members.items() if inspect.isclass(each) and issubclass(each, BaseException)}


def list_options(command=main.cli, parent=None, name="penstock"):
    """Yield each option of each command, with a context like the one in which `main.run` parses it."""
    settings = {"auto_envvar_prefix": "PENSTOCK"} if parent is None else {}
    context = click.Context(command, parent, name, **settings)
    yield from ((context, param) for param in command.params if isinstance(param, click.Option) and param.expose_value)
    if isinstance(command, click.Group):
        for word in command.list_commands(context):
            yield from list_options(command.get_command(context, word), context, word)


def find_long_name(option):
    return max(option.opts, key=len)


def to_variable(words):
    return re.sub(r"[ -]+", "_", words).upper()


@pytest.fixture(scope="module")
def variables_in_code():
    """The strings of the product's code that have the form of a variable's name."""
    directories = [path.parent for path in ROOT.glob("*/__init__.py") if path.parent.name not in NOT_PRODUCT]
    files = [path for directory in (*directories, ROOT / "plugins") for path in directory.rglob("*.py")]
    nodes = (node for path in files for node in ast.walk(ast.parse(path.read_bytes())))
    strings = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    return {string for string in strings if re.fullmatch(r"[A-Z][A-Z0-9_]*[A-Z0-9]", string)}


def test_the_page_has_every_public_exception_and_no_other():
    # ERRORS has the errors with which the broker can answer, so users can get them even if they are not exported.
    assert read_names("Exceptions") == sorted(find_exceptions(penstock) | find_exceptions(penstock.testing) | ERRORS)


def test_the_page_says_which_exceptions_cannot_be_imported():
    flagged = {name for row in read_rows("Exceptions") if "cannot import" in row[1] for name in find_code(row[0])}
    assert flagged == ERRORS.keys() - find_exceptions(penstock).keys()


def test_the_page_has_every_exit_code_and_no_other():
    listed = [int(code) for row in read_rows("Exit codes") for code in row[0].split(",")]
    of_signals = {exit_codes.INTERRUPTED, main.BROKEN_PIPE, main.TERMINATED}
    assert listed == sorted({exit_codes.OK, exit_codes.FAILED, *exit_codes.EXIT_CODES.values(), *of_signals})


def test_each_exception_is_in_the_row_of_its_exit_code():
    listed = {name: int(row[0]) for row in read_rows("Exit codes") for name in find_code(row[2])}
    actual = {name: exit_codes.exit_code(each.__new__(each)) for name, each in find_exceptions(penstock).items()}
    assert listed == {name: code for name, code in actual.items() if code != exit_codes.FAILED}


@pytest.mark.slow
def test_the_page_has_every_variable_of_penstock_and_no_other(variables_in_code):
    in_table = {*read_names("Environment variables")}
    of_options = {option.envvar for _, option in list_options() if option.envvar}
    own = {name for name in variables_in_code if name.startswith("PENSTOCK_") and not INTERNAL.fullmatch(name)}
    assert {name for name in in_table if name.startswith("PENSTOCK_")} | of_options == own
    assert {*GPU_VARIABLES} <= in_table <= variables_in_code


@pytest.mark.slow
def test_the_shared_options_have_the_short_variables_that_the_page_lists():
    variables = defaultdict(set)
    for _, option in list_options():
        if option.envvar:
            variables[option.envvar].add(to_variable(f"penstock {find_long_name(option)}"))
    listed = re.findall(r"`(PENSTOCK_\w+)`", read_section("Variables for options"))
    assert variables == {name: {name} for name in listed}


@pytest.mark.slow
def test_the_rule_holds_for_every_option_and_names_no_other_option(monkeypatch):
    for context, option in list_options():
        variable = option.envvar or to_variable(f"{context.command_path} {find_long_name(option)}")
        with monkeypatch.context() as patch, name_variables_after_options(context):
            patch.setenv(variable, "by the rule")
            assert [param for param in context.command.params if param.resolve_envvar_value(context)] == [option]


@pytest.mark.parametrize("variable", ["PENSTOCK_PUSH_HEADER", "PENSTOCK_PUSH_HEADERS"])
def test_a_variable_is_named_after_its_option_or_as_in_earlier_releases(variable, monkeypatch):
    monkeypatch.setenv(variable, "colour=red")
    with penstock.testing.Broker() as broker, broker.connect() as client:
        client.create_queue("work")
        assert main.run(["push", "work", "hello", "--endpoint", broker.endpoints[0]]) == 0
        with client.consumer("work") as consumer:
            assert consumer.receive(timeout=0).headers == {"colour": "red"}


def test_the_example_sets_its_option_unless_the_command_line_does(monkeypatch, capsys):
    (example,) = re.findall(r"`(\w+)=(\d+)` sets `(\S+)` for `penstock ([a-z ]+)`", " ".join(PAGE.split()))
    variable, value, option, command = example
    with penstock.testing.Broker() as broker, broker.connect() as client:
        client.submit_many("work", [{}] * (int(value) + 3), create=True)
        monkeypatch.setenv(variable, value)

        def count_jobs(*options):
            assert main.run([*command.split(), "work", "--json", "--endpoint", broker.endpoints[0], *options]) == 0
            return len(capsys.readouterr().out.splitlines())

        assert (count_jobs(), count_jobs(option, "1")) == (int(value), 1)
