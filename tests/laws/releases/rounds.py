"""Plays all plans on each pairing of two releases, and plays a seed again for as long as it does worse."""

# ruff: noqa: T201

import argparse
import os
import pickle
import subprocess
from collections import defaultdict
from contextlib import ExitStack
from math import inf
from pathlib import Path

from ..stage import HERE
from .comparison import ROUNDS, Finding, Outcome, find_regressions
from .player import Order
from .release import WORKING_TREE, Release

CONTROL, NEW, OLD_BROKER, OLD_CLIENTS = "all-old", "all-new", "old-broker", "old-clients"


def compare(plans: list, old: Release, directory: Path, options: argparse.Namespace) -> dict[int, dict]:
    """Return the findings of each seed that has any, by pairing and kind."""
    pairings = {  # Each has the release of the clients and pools, and the release of the broker.
        CONTROL: (old, old),
        NEW: (WORKING_TREE, WORKING_TREE),
        OLD_BROKER: (WORKING_TREE, old),
        OLD_CLIENTS: (old, WORKING_TREE),
    }
    parallel = max(1, (options.parallel or 2 * (os.cpu_count() or 1)) // len(pairings))
    suspects = {(plan.seed, name): {} for plan in plans for name in pairings if name != CONTROL}
    played, findings = defaultdict(list), defaultdict(dict)
    print(f"Playing {len(plans)} seeds of {options.subject} as {', '.join(pairings)}.", flush=True)
    for number in range(ROUNDS):
        controls = {(seed, CONTROL) for seed, _ in suspects}
        if number:
            print(f"Repeating {len(controls)} seeds that did worse ({number} of {ROUNDS - 1}).", flush=True)
        orders = {}
        for name, releases in pairings.items():
            if chosen := [plan for plan in plans if (plan.seed, name) in controls | suspects.keys()]:
                bug = options.bug if name == NEW else ""
                orders[name] = Order(options.subject, chosen, number, *releases, parallel, options.patience, bug)
        for (seed, name), outcome in play_orders(orders, directory / f"round{number + 1}").items():
            if isinstance(outcome, str):  # Even an error of the control is a finding, since nothing was compared.
                findings[seed][name, "error"] = Finding(outcome, inf)
            played[seed, name].append(outcome)
        suspects = {
            (seed, name): found
            for seed, name in suspects
            if seed not in findings and (found := find_regressions(played[seed, CONTROL], played[seed, name]))
        }
        if not suspects:
            break
    for (seed, name), found in suspects.items():
        findings[seed] |= {(name, kind): finding for kind, finding in found.items()}
    return findings


def play_orders(orders: dict[str, Order], directory: Path) -> dict[tuple[int, str], Outcome | str]:
    """Play the pairings at the same time, so that they meet the same load."""
    environment, players, played = os.environ | {"PYTHONPATH": str(HERE.parent)}, {}, {}
    with ExitStack() as stack:
        for name, order in orders.items():
            (directory / name).mkdir(parents=True)
            (directory / name / "order.pickle").write_bytes(pickle.dumps(order))
            command = [order.clients.python, "-P", "-m", "laws.releases.player", directory / name]
            players[name] = subprocess.Popen(command, env=environment, process_group=0)  # Ctrl-C reaches only us.
            stack.callback(players[name].wait)
            stack.callback(players[name].terminate)
        for name, player in players.items():
            if player.wait():
                raise RuntimeError(f"the programs could not be played as {name}")
            results = pickle.loads((directory / name / "outcomes.pickle").read_bytes())
            played |= {(seed, name): outcome for seed, outcome in results.items()}
    return played
