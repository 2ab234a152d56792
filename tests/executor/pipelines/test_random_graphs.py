"""Random graphs of calls in a study, with failures, edits and kills, give the results of plain calls."""

import json
import signal
import subprocess
import sys
from random import Random

import pytest

pytestmark = pytest.mark.slow

NODES, KINDS = 14, 3
MODEL = """
import pathlib

def work(node, parents, factor):
    text = pathlib.Path(f"input-{node}").read_text()
    with open("runs", "a") as file:
        file.write(f"{node} ")
    if text == "broken":
        raise ValueError(node)
    return (factor * int(text) + sum(parents["first"]) + 2 * sum(parents["others"])) % 1_000_003
"""
SCRIPT = """
import json, os, signal, sys, penstock
from model import work
FUNCTIONS
graph, victim = json.loads(sys.argv[1]), int(sys.argv[2])
with penstock.Executor.local("study", max_workers=2) as executor:
    futures = []
    for node, (kind, parents) in enumerate(graph):
        some = [futures[parent] for parent in parents]
        given = {"first": some[:1], "others": (*some[1:],)}
        futures.append(executor.submit([kind_0, kind_1, kind_2][kind], node, given))
    if victim >= 0:
        futures[victim].exception()
        print(json.dumps([node for node, it in enumerate(futures) if it.done() and not it.exception()]), flush=True)
        os.kill(os.getpid(), signal.SIGKILL)
    print(json.dumps([{"failed": it.exception().args[0]} if it.exception() else it.result() for it in futures]))
"""


class Model:
    """The graph, its inputs and its code, with the nodes whose stored results are right."""

    def __init__(self, seed):
        self.random = random = Random(seed)
        self.graph = [
            (random.randrange(KINDS), random.choices(range(node), k=min(node, random.randrange(4))))
            for node in range(NODES)
        ]
        self.inputs, self.factors, self.stored = [str(node) for node in range(NODES)], [1, 2, 3], set()

    def change(self, step):
        """Break or change an input, or edit a function. No earlier value ever comes back."""
        node, what = self.random.randrange(NODES), self.random.choice(("break", "input", "input", "code"))
        if what == "code":
            self.factors[node % KINDS] = 10 * step + 7
            self.stored -= {at for at, (kind, _) in enumerate(self.graph) if kind == node % KINDS}
        else:
            node = self.inputs.index("broken") if "broken" in self.inputs and what == "input" else node
            self.inputs[node] = "broken" if what == "break" else str(100 * step + 50)
            self.stored -= {node}
        for at, (_, parents) in enumerate(self.graph):
            self.stored -= set() if self.stored.issuperset(parents) else {at}

    def plain(self):
        """Return the value of each node or the set of failed nodes that it needs, and the nodes that can run."""
        values, runnable = [], set()
        for node, (kind, parents) in enumerate(self.graph):
            some = [values[parent] for parent in parents]
            if failed := set().union(*[it for it in some if isinstance(it, set)]):
                values.append(failed)
                continue
            runnable.add(node)
            if self.inputs[node] == "broken":
                values.append({node})
            else:
                values.append(
                    (self.factors[kind] * int(self.inputs[node]) + sum(some[:1]) + 2 * sum(some[1:])) % 1_000_003
                )
        return values, runnable


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
def test_a_random_graph_gives_the_results_of_plain_calls_and_runs_only_what_it_must(tmp_path, seed):
    model, written, perhaps = Model(seed), {}, set()
    (tmp_path / "model.py").write_text(MODEL)
    (tmp_path / "runs").touch()
    for step in range(7):
        functions = [f"def kind_{n}(node, it): return work(node, it, {it})" for n, it in enumerate(model.factors)]
        files = {f"input-{node}": text for node, text in enumerate(model.inputs)}
        for name, text in (files | {"script.py": SCRIPT.replace("FUNCTIONS", "\n".join(functions))}).items():
            if written.get(name) != text:
                (tmp_path / name).write_text(text)
                written[name] = text
        earlier = (tmp_path / "runs").read_text()
        values, runnable = model.plain()
        victim = model.random.randrange(NODES) if step in (0, 4) else -1
        command = [sys.executable, "script.py", json.dumps(model.graph), str(victim)]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == (-signal.SIGKILL if victim >= 0 else 0), done.stderr
        runs = [*map(int, (tmp_path / "runs").read_text().removeprefix(earlier).split())]
        assert len(runs) == len({*runs}), step
        assert {*runs} <= runnable - model.stored, step
        if victim >= 0:  # The results that the program has not seen may have been stored, too.
            model.stored, perhaps = model.stored | {*json.loads(done.stdout)}, {*runs}
            continue
        assert {*runs} >= runnable - model.stored - perhaps, step
        for found, expected in zip(json.loads(done.stdout), values, strict=True):
            assert found["failed"] in expected if isinstance(expected, set) else found == expected, step
        model.stored, perhaps = {node for node, value in enumerate(values) if not isinstance(value, set)}, set()
        model.change(step)
