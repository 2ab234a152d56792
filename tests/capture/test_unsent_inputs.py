"""A call on a shared pool fails if it reads the program's arguments, or a variable that the program has set."""

import json
import sys

import pytest

pytestmark = pytest.mark.slow

MODEL = """
import argparse, os, subprocess, sys
os.environ.setdefault("LAB_OF_IMPORT", "1")

def read(expression):
    try:
        return eval(expression)
    except Exception:
        return "caught"

def parse(words):
    parser = argparse.ArgumentParser()
    parser.add_argument("size", nargs="?")
    return parser.parse_args(words).size

def run_child():
    return subprocess.run(["true"], env={**os.environ}).returncode
"""
SCRIPT = """
import json, os, penstock, model
os.environ.update(LAB_SET="mine", LAB_EQUAL="both", LAB_OTHER="mine", OMP_NUM_THREADS="7")
os.environ["PATH"] += ":/nowhere"
with penstock.Executor(queue=QUEUE, {options}) as executor:
    futures = {{text: executor.submit(model.read, text) for text in {expressions}}}
    futures["parse"] = executor.submit(model.parse, None)
    print(json.dumps({{text: str(future.exception() or future.result()) for text, future in futures.items()}}))
"""
ARGUMENTS = ["sys.argv[1:]", "len(sys.argv)", "'-v' in sys.argv"]
VARIABLES = {
    "os.environ['LAB_SET']": "LAB_SET",
    "os.getenv('LAB_OTHER', '')": "LAB_OTHER",
    "'LAB_SET' in os.environ": "LAB_SET",
    "os.environ.setdefault('LAB_SET', 'default')": "LAB_SET",
    "os.path.expandvars('$LAB_SET/data')": "LAB_SET",
}
HARMLESS = {
    "os.environ['LAB_EQUAL']": "both",
    "os.environ['LAB_OF_SHELL']": "pool",
    "os.environ['LAB_OF_IMPORT']": "1",
    "bool(os.environ['OMP_NUM_THREADS'])": "True",
    "os.environ.update(LAB_SET='call') or os.environ['LAB_SET']": "call",
    "('LAB_SET' in os.environ, os.environ.setdefault('LAB_SET', 'mine'))[1]": "mine",
    "parse(['5'])": "5",
    "run_child()": "0",
}


def run(desk, allowed, options, *arguments):
    desk.write("model.py", MODEL)
    desk.environment.update(LAB_EQUAL="both", LAB_OTHER="pool", LAB_OF_SHELL="pool")
    desk.pool("--allow", allowed)
    del desk.environment["LAB_EQUAL"]
    script = desk.write("script.py", SCRIPT.format(options=options, expressions=[*ARGUMENTS, *VARIABLES, *HARMLESS]))
    outcomes = json.loads(desk.run(sys.executable, script, *arguments, LAB_OF_SHELL="shell").stdout)
    assert {text: outcomes[text] for text in HARMLESS} == HARMLESS
    return outcomes


@pytest.mark.long
@pytest.mark.parametrize(
    ("allowed", "options"), [("model", ""), pytest.param("*", "pickled=True", marks=pytest.mark.long)]
)
def test_a_call_that_reads_what_the_pool_lacks_fails_even_if_it_catches_the_error(desk, allowed, options):
    outcomes = run(desk, allowed, options, "7")
    for text in *ARGUMENTS, "parse":
        assert "the call reads sys.argv" in outcomes[text]
    for text, name in VARIABLES.items():
        assert f"the call reads the variable {name}" in outcomes[text]


@pytest.mark.long
def test_a_program_without_arguments_may_read_them(desk):
    outcomes = run(desk, "model", "")
    assert [outcomes[text] for text in (*ARGUMENTS, "parse")] == ["[]", "1", "False", "None"]


@pytest.mark.long
def test_the_options_in_the_remedies_send_the_inputs(desk):
    outcomes = run(desk, "*", "state=True, env=['LAB_SET']", "7")
    assert (outcomes["parse"], outcomes["os.environ['LAB_SET']"]) == ("7", "mine")
    assert "the call reads the variable LAB_OTHER" in outcomes["os.getenv('LAB_OTHER', '')"]
