"""The table at the top of the architecture page is true: for the import contracts, for strings, and at run time."""

import ast
import json
import re
import sys
from importlib.util import resolve_name

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401
from kit.project import DIRECTORIES, PYPROJECT, ROOT

BASE = {"sources", "protocol", "common"}
SECOND_PART = ("capture", "executor", "client.code", "client.reuse", "compute.programs")
# These directories of tests/ test the whole system, or have no counterpart in the package.
OWN_TEST_DIRECTORIES = {
    "benchmarks", "entry_points", "faults", "fuzz", "hpc", "kit", "laws", "manual", "powercut", "release", "sim",
    "systems", "upgrade",
}  # fmt: skip
# The names come from the modules themselves, because `sys.modules` also has the old paths of some of them.
LOADED = 'sorted({it.__name__[9:] for name, it in [*sys.modules.items()] if name.startswith("penstock.")})'


def read_table():
    """Return the directories that each directory may import, according to the architecture page."""
    page = (ROOT / "docs/internals/architecture.md").read_text()
    rows = dict(re.findall(r"^\| `(\w+)/`[^|\n]*\|[^|\n]*\|([^|\n]*)\|$", page, re.MULTILINE))
    table = {}
    for position, (name, cell) in enumerate(rows.items()):
        named = {*re.findall(r"`(\w+)`", cell)} | (BASE if "base" in cell else set())
        table[name] = {*[*rows][position + 1 :]} - named if "everything below" in cell else named
    return table


def test_the_import_contracts_equal_the_table():
    contracts = PYPROJECT["tool"]["importlinter"]["contracts"]
    (layers,) = (each["layers"] for each in contracts if each.get("containers") == ["penstock"])
    depths = {name: depth for depth, layer in enumerate(layers) for name in layer.split(" | ")}
    allowed = {name: {other for other in DIRECTORIES if depths[other] > depths[name]} for name in DIRECTORIES}
    for contract in contracts:
        for protected in contract.get("protected_modules", ()):
            for name in allowed:
                if name not in {importer.split(".")[1] for importer in contract["allowed_importers"]}:
                    allowed[name].discard(protected.removeprefix("penstock."))
    assert allowed == read_table()


def modules_in_strings(path):
    """Yield the modules that a file names in its strings, absolutely or relatively. Docstrings do not count."""
    nodes = [*ast.walk(ast.parse(path.read_text()))]
    docstrings = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    package = ".".join(("penstock", *path.relative_to(ROOT).parent.parts))
    for node in nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in docstrings:
            yield from re.findall(r"(?:^|-m |import |from )penstock\.([\w.]*\w)", node.value)
            if found := re.fullmatch(r"(\.+)([\w.]*\w)\.?", node.value):
                if found[1] == "." and not (path.parent / found[2].partition(".")[0]).exists():
                    yield found[2]  # An f-string may put the name of the package in front.
                elif len(found[1]) <= package.count(".") + 1:
                    yield resolve_name(node.value, package).removeprefix("penstock.")


@pytest.mark.slow
def test_module_names_in_strings_follow_the_table():
    upwards = {
        (str(path.relative_to(ROOT)), module)
        for name, allowed in read_table().items()
        for path in (ROOT / name).rglob("*.py")
        for module in modules_in_strings(path)
        if module.partition(".")[0] in {*DIRECTORIES} - allowed - {name}
    }
    assert upwards == {
        ("client/jobs/job.py", "compute.debugging.running"),  # `Job.run_here` needs it.
        ("compute/loading/import_watch.py", "executor"),  # This only recognizes the frames of a stack.
        ("embedded/node_thread.py", "testing"),  # This is the name of a logger.
    }


@pytest.mark.slow
def test_a_program_that_only_sends_messages_loads_only_the_client(desk):  # noqa: F811
    done = desk.python(f"""
        import asyncio, json, sys, penstock

        async def send():
            async with penstock.connect_async() as client, client.producer(QUEUE) as producer:
                await producer.send(b"second")

        with penstock.connect() as client:
            client.create_queue(QUEUE)
            with client.producer(QUEUE) as producer:
                producer.send(b"first")
            asyncio.run(send())
            with client.consumer(QUEUE) as consumer:
                consumer.receive().ack()
                consumer.receive().ack()
        print(json.dumps({LOADED}))
    """)
    assert {name.partition(".")[0] for name in json.loads(done.stdout)} == {"client", "protocol", "common"}


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--allow=*",)])
def test_a_worker_of_plain_tasks_loads_only_what_it_uses(desk, options):  # noqa: F811
    desk.write("plain.py", f"import sys, penstock\n@penstock.task(queue=QUEUE)\ndef loaded(): return {LOADED}")
    # A pool that runs inside a program starts its workers as new interpreters. A forked worker may inherit more.
    desk.pool("--tasks=plain", *options, program=(sys.executable, "-Pc", "from penstock.cli.main import main; main()"))
    for _ in range(2):  # The second job also sees what finishing the first job has loaded.
        loaded = desk.client.submit(desk.queue, {}, task="loaded").result(60)
    assert {name.partition(".")[0] for name in loaded} == {"compute", "client", *BASE}
    assert [name for name in loaded if name.startswith(SECOND_PART)] == []


PLAIN_TASKS = f"""
import dataclasses, sys, penstock

@dataclasses.dataclass
class Size:
    width: int

@penstock.task(queue=QUEUE)
def first(size: Size) -> Size:
    return size

@penstock.task(queue=QUEUE)
def loaded(size: Size):
    return {LOADED}

@penstock.task(queue=QUEUE, batch=True)
def loaded_in_batch(jobs):
    return [{LOADED}] * len(jobs)
"""
POOL = f"""
import atexit, json, pathlib, sys
from penstock.cli.main import main
atexit.register(lambda: pathlib.Path("pool.json").write_text(json.dumps({LOADED})))
main()
"""


@pytest.mark.slow
def test_the_submitter_the_pool_and_the_worker_of_a_plain_task_load_nothing_of_the_second_part(desk):  # noqa: F811
    desk.write("plain.py", PLAIN_TASKS)
    desk.pool("--tasks=plain", program=(sys.executable, "-Pc", POOL))
    done = desk.python(f"""
        import json, sys, penstock, plain

        with penstock.connect() as client:
            parent = plain.first.submit(client, plain.Size(1))
            worker = plain.loaded.submit(client, parent).result(60)
            (batch_worker,) = plain.loaded_in_batch.submit_many(client, [{{}}]).results(60)
        print(json.dumps({{"worker": worker, "batch worker": batch_worker, "submitter": {LOADED}}}))
    """)
    desk.pools[0].terminate()
    desk.pools[0].wait(60)

    loaded = json.loads(done.stdout) | {"pool": json.loads((desk.directory / "pool.json").read_text())}
    assert "compute.pool.supervisor" in loaded["pool"]
    of_second_part = {
        process: [name for name in names if name.startswith(SECOND_PART)] for process, names in loaded.items()
    }
    assert of_second_part == {"worker": [], "batch worker": [], "submitter": [], "pool": []}


@pytest.mark.parametrize("name", DIRECTORIES)
def test_each_directory_says_which_file_to_read_first(name):
    first = re.search(r"Start\s+reading\s+at\s+`(.+?)`", (ROOT / name / "__init__.py").read_text())
    assert (ROOT / name / first[1]).is_file()


def test_the_directories_of_tests_mirror_the_source():
    found = {path.relative_to(ROOT / "tests").parts[0] for path in (ROOT / "tests").glob("*/**/*.py")}
    assert found - OWN_TEST_DIRECTORIES == {*DIRECTORIES}


def test_the_dispatcher_reads_no_clock_of_its_own():
    files = [*(ROOT / "compute/dispatch").glob("*.py")]
    pattern = re.compile(r"^\s*(import|from) (time|datetime|threading|socket)\b|import .*\bwall_us\b", re.MULTILINE)
    assert files
    assert [path.name for path in files if pattern.search(path.read_text())] == []
