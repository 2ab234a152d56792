"""After a pipeline with two failures, `penstock look` alone says what has happened."""

import io
import json
import re
import shlex
import subprocess
import sys

import pandas
import pytest
from kit.desk import PENSTOCK, stop, wait_for_log

from .browser.conftest import chromium  # noqa: F401

pytestmark = pytest.mark.slow

SCRIPT = """
import time, numpy, penstock

def prepare(size):
    return numpy.ones(size)

def anneal(grid, temperature, field):
    time.sleep(4 * (temperature == 273.1))
    if temperature > 400:
        raise ArithmeticError("the solver diverged")
    return grid.sum() / temperature

def report(energy, title):
    return {"energy": energy, "title": title}

with penstock.Executor.local("my study", max_workers=2) as executor:
    grid = executor.submit(prepare, 3)
    for temperature in numpy.array([0.1 + 0.2, 273.1, 500, 600]):
        energy = executor.submit(anneal, grid, temperature, field=numpy.zeros((300, 300)))
        executor.submit(report, energy, "<b>a, b")
"""
CALL = "anneal(grid=<functions/0>, temperature={}, field=float64[300, 300])".format


@pytest.fixture(scope="module")
def night(tmp_path_factory):
    directory = tmp_path_factory.mktemp("night")
    (directory / "night.py").write_text(SCRIPT)
    done = subprocess.run([sys.executable, "night.py"], cwd=directory, capture_output=True, text=True, check=True)
    assert "anneal: 0 reused, 2 run, 2 failed\n" in done.stderr
    assert "report: 0 reused, 2 run, 2 not finished\n" in done.stderr
    return [*PENSTOCK, "look", str(directory / "my study"), "--"]


def run(*words, stdin=""):
    return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=120, check=False)


def check_table(text):
    table = pandas.read_csv(io.StringIO(text))
    anneal, report = (table[table["job.function"] == name] for name in ("anneal", "report"))
    assert [*anneal["temperature"]] == [0.1 + 0.2, 273.1, 500, 600]
    assert [*anneal["result.value"].dropna()] == [*report["result.energy"].dropna()] == [3 / (0.1 + 0.2), 3 / 273.1]
    assert [*report["title"][:2]] == ["<b>a, b"] * 2
    assert table["size"][0] == 3
    assert "field" not in table
    assert [*table].index("job.function") > [*table].index("job.over_memory")


def check_debugger(command):
    done = run(*PENSTOCK, *shlex.split(command)[1:], stdin="p float(temperature), len(grid)\nq\n")
    assert "(500.0, 3)" in done.stdout, done.stderr


@pytest.mark.long
def test_the_command_line_says_what_has_happened(night):
    listed = run(*night, "job", "list", "functions", "--task=anneal", "--status=dead").stdout
    assert [line.split("\t")[2] for line in listed.splitlines()] == [CALL(600.0), CALL(500.0)]
    stats = json.loads(run(*night, "job", "stats", "functions/0-8", "--json").stdout)
    assert stats["slowest"][0]["call"] == CALL(273.1)
    assert {it["function"]: it["statuses"] for it in stats["functions"]} == {
        "prepare": {"done": 1}, "anneal": {"done": 2, "dead": 2}, "report": {"done": 2, "cancelled": 2},
    }  # fmt: skip
    check_table(run(*night, "job", "result", "functions/0-8", "--csv", "-").stdout)
    shown = run(*night, "job", "show", "functions/5")
    assert CALL(500.0) in shown.stdout
    check_debugger(re.search("penstock look .*", shown.stderr)[0])


@pytest.mark.long
def test_the_console_says_what_has_happened(night, chromium, tmp_path):  # noqa: F811
    with (log := tmp_path / "log").open("w") as file:
        console = subprocess.Popen([*night, "web", "--listen=127.0.0.1:0"], stdout=file, stderr=file)
    try:
        wait_for_log(log, "http://")
        link, page = re.search(r"(http://[^/\s]+)\S*", log.read_text()), chromium.new_page()
        page.goto(link[0])
        assert page.locator(".figures div:has(dt:text-is('Done')) dd").inner_text() == "5"
        assert "1 queue," in page.inner_text("main")
        page.goto(f"{link[1]}/jobs/functions/0-8")
        assert page.locator("#slowest code").first.inner_text() == CALL(273.1)
        check_table(page.request.get(f"{link[1]}/jobs/functions/0-8/table.csv").text())
        command = page.inner_text("[data-key=cells] pre").replace("study.csv", "-")
        saved = run(*PENSTOCK, *shlex.split(command)[1:])
        check_table(saved.stdout)
        assert "1 of the finished rows gave no cell" in saved.stderr
        page.click("#functions >> text=anneal")
        page.locator("tr", has_text=CALL(500.0)).locator("a").click()
        check_debugger(page.inner_text("[data-key=debug] pre"))
    finally:
        stop(console)
