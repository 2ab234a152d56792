"""Programs that follow the manual of the last release work with today's code. Decision 46 has the promise."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
from kit.examples import DOCS, blocks, page_test
from kit.project import ROOT
from kit.reader import Reader
from manual.pages import RUNNABLE, has_examples
from upgrade.old_release import LAST, RELEASES, unpack_release

import penstock

pytestmark = pytest.mark.slow


class BrokenName(NamedTuple):
    """One name that is gone or has become required on purpose, as the test prints it."""

    name: str
    upgrade_step: str  # A quotation from the changelog.


class BrokenExample(NamedTuple):
    """One place of a page that a reader has to change. The test makes the change, and follows the whole page."""

    page: str  # The path in the repository, such as "docs/jobs/tasks.md".
    before: str
    after: str
    upgrade_step: str


# The deliberate breaks since the last release.
BROKEN_NAMES: list[BrokenName] = []
BROKEN_EXAMPLES: list[BrokenExample] = [
    BrokenExample(
        "docs/jobs/commands.md",
        "; changed files are not noticed",
        "",
        "`job run --resume` printed old outputs after a file had changed.",
    ),
    BrokenExample(
        "docs/jobs/schedules.md",
        "results are kept for 1d. For longer: penstock queue configure reports --result-ttl 30d\n",
        "",
        "A queue whose `result_ttl` was one day now keeps older results too, and may need 1 GiB more disk.",
    ),
]

WHAT_TO_DO = """The last release's manual shows these. Make them work again. If users gain from the break, add an
upgrade step to CHANGELOG.md, and quote it in BROKEN_NAMES."""
REQUIRED = " is required"
PYTEST_WITH_DOCS = """
import pathlib, sys, pytest, kit.examples
kit.examples.DOCS = pathlib.Path(sys.argv[1])
sys.exit(pytest.main(["-q", "-p", "no:cacheprovider", *sys.argv[2:]]))
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return unpack_release(tmp_path_factory.mktemp("release"), LAST)


def read_manual(root):
    pages = [page for page in (root / "docs").rglob("*.md") if not page.is_relative_to(root / "docs/internals")]
    return "\n".join(path.read_text() for path in (root / "README.md", root / "daemon.toml", *pages))


def list_names(manual_file, **variables):
    """Return the names that the package accepts, each with whether the manual shows it."""
    command = [sys.executable, "-P", Path(__file__).with_name("offered.py"), manual_file]
    return json.loads(subprocess.check_output(command, env=os.environ | variables, timeout=120))


@pytest.fixture(scope="module")
def names(release, tmp_path_factory):
    """The names of the last release, and today's names."""
    manual_file = tmp_path_factory.mktemp("manual") / "manual.txt"
    manual_file.write_text(read_manual(release.path / "penstock"))
    return list_names(manual_file, PYTHONPATH=str(release.path)), list_names(manual_file)


def find_breaks(old, new):
    """Return the shown names that are gone, and what a shown command, route or function newly requires."""
    gone = {name for name, is_shown in old.items() if is_shown and name not in new}
    parts = tuple(name + separator for name in gone for separator in " .(")
    breaks = {name for name in gone if not name.startswith(parts)}  # A command stands for its options, and so on.

    for name in new.keys() - old.keys():
        owner = re.sub(rf"(\(.*\)| [^ (]+){REQUIRED}$", "", name)
        if name.endswith(REQUIRED) and old.get(owner):
            breaks.add(name)
    return breaks


def test_the_code_has_each_name_that_the_last_manual_shows(names):
    breaks = find_breaks(*names)
    deliberate = {entry.name for entry in BROKEN_NAMES}
    assert not breaks - deliberate, "\n".join([WHAT_TO_DO, *sorted(breaks - deliberate)])
    assert not deliberate - breaks, "These entries of BROKEN_NAMES are not needed."


@pytest.mark.long_except("python Client.submit(priority=)")
@pytest.mark.parametrize(
    "name",
    [
        "command penstock job list",
        "command penstock job list --limit",
        "command penstock job list --status dead",
        "variable PENSTOCK_JOB_LIST_LIMIT",
        "variable PENSTOCK_JOB_SEED",
        "setting limits.max_batch",
        "setting queues.retry_delay",
        "route GET /healthz",
        "route GET /v1/queues limit",
        "route GET /v1/queues 200 .items.ready",
        "python penstock.connect",
        "python penstock.adapters.django.backend.Backend",
        "python Job.result",
        "python Job.result(1: timeout)",
        "python JobInfo.status",
        "python Client.submit(priority=)",
    ],
)
def test_the_loss_of_each_kind_of_name_is_noticed(names, name):
    old, _ = names
    new = {other: is_shown for other, is_shown in old.items() if not f"{other} ".startswith(f"{name} ")}
    assert find_breaks(old, new) == {name}


@pytest.mark.parametrize(
    ("name", "is_break"),
    [
        ("command penstock job list --limit is required", True),
        ("route GET /v1/queues another is required", True),
        ("python Job.result(another=) is required", True),
        ("python Job.result(another=)", False),
        ("python Job.another(name=) is required", False),
    ],
)
def test_an_addition_is_a_break_only_if_old_programs_have_to_use_it(names, name, is_break):
    old, _ = names
    assert find_breaks(old, old | {name: False}) == ({name} if is_break else set())


def test_each_deliberate_break_quotes_its_upgrade_step(release):
    changelog = (ROOT / "CHANGELOG.md").read_text()
    section = changelog.split(f"\n## {penstock.__version__},")[1].partition("\n## ")[0]
    notes = " ".join(section.partition("### Upgrade notes")[2].split())
    for entry in (*BROKEN_NAMES, *BROKEN_EXAMPLES):
        assert entry.upgrade_step.endswith("."), "Quote a whole sentence."
        assert entry.upgrade_step in notes
    for entry in BROKEN_EXAMPLES:
        assert entry.page in list_pages()
        assert (release.path / "penstock" / entry.page).read_text().count(entry.before) == 1


@pytest.mark.long
def test_mypy_finds_each_import_of_the_last_manual_and_of_this_one(release, tmp_path):
    manuals = read_manual(release.path / "penstock") + read_manual(ROOT)
    imports = re.findall(r"\bfrom (penstock[\w.]*) import (\w+(?:, \w+)*)", manuals)
    pairs = {(module, name) for module, imported in imports for name in imported.split(", ")}
    assert ("penstock.testing", "Ran") in pairs
    gone = {entry.name for entry in BROKEN_NAMES}
    lines = [
        f"from {module} import {name} as name_{number}"
        for number, (module, name) in enumerate(sorted(pairs))
        if f"python {module}.{name}" not in gone
    ]
    (tmp_path / "program.py").write_text("\n".join(lines))
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "program.py"]
    checked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def list_pages():
    """Return the last manual's pages that have examples. A checkout without that release has none."""
    paths = ["README.md", "docs/*.md", ":!docs/internals", ":!docs/reference/protocol*"]
    command = ["git", "grep", "-lE", f"^ *```({'|'.join(RUNNABLE)})$", RELEASES[LAST], "--", *paths]
    matches = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout
    return [match.partition(":")[2] for match in matches.splitlines()]


def group_by_test(page):
    """Return the examples of a page that a test of their own runs, by the path of that test."""
    examples = {}
    for block in blocks(page):
        if block.is_run and (test := block.note("tested by ") or page_test(page)):
            examples.setdefault(test, []).append(block.text)
    return examples


def run_with_docs(test, docs):
    """Run a file of tests, and let it read its examples from the directory `docs`."""
    assert re.search(r"from kit\.(examples|reader) ", (ROOT / test).read_text()), f"{test} must use kit.examples"
    command = [sys.executable, "-P", "-c", PYTEST_WITH_DOCS, docs, test]
    environment = os.environ | {"PYTHONPATH": str(ROOT / "tests"), "PYTEST_ADDOPTS": ""}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=1200)
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr


def follow(release, name, changes, directory):
    """Run the examples of a page of the last manual, after a reader has made `changes` to them."""
    docs, home, page = directory / "docs", directory / "home", directory / name
    shutil.copytree(release.path / "penstock/docs", docs)
    shutil.copy(release.path / "penstock/README.md", directory)
    for change in changes:
        page.write_text(page.read_text().replace(change.before, change.after))
    if name == "README.md":  # Its brokers are started in the text, and not in blocks.
        page.write_text(re.sub(r".*`(penstock up .*?)`.*", r"\g<0>\n<!-- shell: \1 -->", page.read_text()))

    if has_examples(page):
        home.mkdir()
        with Reader(home) as reader:
            reader.follow(page)

    # If such examples have not changed since the release, their test already runs them on today's page.
    todays_page = DOCS.parent / name
    todays_examples = group_by_test(todays_page) if todays_page.exists() else {}
    for test, examples in group_by_test(page).items():
        if examples != todays_examples.get(test):
            run_with_docs(test, docs)


@pytest.mark.long
@pytest.mark.parametrize("page", list_pages())
def test_a_reader_can_follow_the_page_of_the_last_release(release, page, tmp_path_factory):
    changes = [entry for entry in BROKEN_EXAMPLES if entry.page == page]
    follow(release, page, changes, tmp_path_factory.mktemp("page"))

    for needed in changes:
        others = [change for change in changes if change != needed]
        with pytest.raises(AssertionError):
            follow(release, page, others, tmp_path_factory.mktemp("page"))
