"""Plays plans with the clients that this Python imports. Its argument is a directory with a pickled `Order`."""

import gc
import logging
import pickle
import signal
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType
from typing import NamedTuple

from sim.planting import planted

import penstock
from penstock.testing.simulation import connection, world
from penstock.testing.simulation.simulate import silence_output

from ..jobs import run as job_run
from ..jobs.history import History
from ..jobs.plan import NEWCOMER
from ..services import run as service_run
from ..services.laws import forwarded
from ..services.plan import FAULTS, INPUTS
from ..stage import Setup, Stage
from .comparison import (
    FAILED_BATCH,
    FAILED_LIST,
    FAILED_NEIGHBOUR,
    LOSS,
    MISSING_QUEUE,
    OUTAGE,
    SHARED_OUTAGE,
    Fate,
    Outcome,
)
from .release import WORKING_TREE, Release


class Order(NamedTuple):
    subject: str
    plans: list
    round: int
    clients: Release  # The pools have the same release.
    broker: Release
    parallel: int
    patience_s: float
    bug: str


def play_jobs(setup: Setup, plan, directory: Path) -> Outcome:
    with Stage(directory, setup) as stage:
        history = job_run.record(plan, stage)
    done = {job for job, each in history.outcomes.items() if (each.status, each.value) == ("done", 2 * job)}
    jobs = {*range(0 if plan.sharing == "keys" else NEWCOMER, plan.count)} - history.cancelled
    troubles = find_troubles(history)
    fates = {job: Fate(job in done, len(history.calls_of[job]), troubles.get(job, "")) for job in jobs}
    calls = history.of_main_task()
    return Outcome(fates, {"processes": len({call.pid for call in calls}), "calls": len(calls)})


def find_troubles(history: History) -> dict[int, str]:
    """Return the jobs that shared a failed call, lost their process, or met an outage."""
    calls, troubles = history.calls.values(), {}
    failed = {call.pid for call in calls if call.end is None or call.raised in ("BrokenProcess", "Killed")}
    failed |= {call.pid for call in calls if history.pools[call.pool].state == "kill"}
    for call in calls:
        for job in call.shared:
            if len(call.shared) > 1 and call.has_failed:
                troubles[job] = FAILED_BATCH
            elif call.pid in failed and call in history.calls_of[job][:-1]:
                troubles[job] = FAILED_BATCH if history.plan.is_batch else FAILED_NEIGHBOUR
            elif call.raised == "ConnectionError":
                troubles[job] = SHARED_OUTAGE if history.plan.slow else OUTAGE
    if history.plan.trouble == "fail_list" and history.plan.max_failures == 1:
        return dict.fromkeys(troubles, FAILED_LIST)
    return troubles


def play_service(order: Order, plan, directory: Path) -> Outcome:
    plan = plan.changed(seed=plan.seed + order.round)  # With the same seed, a simulation would repeat its luck.
    with planted(resolve_name(order.bug)) if order.bug else nullcontext(), silence_output():
        history = service_run.record(plan, directory / "story.log", service_run.FaultByProgress)
    arrived = set.intersection(*(set(history.lines(queue)) for queue in plan.output_queues))
    has_lost, fates = any(forwarded(history)), {}
    for number in range(INPUTS):
        trouble = ""
        if number in history.crashed_on:
            trouble = MISSING_QUEUE
        elif has_lost:
            trouble = LOSS
        elif history.runs[number] > 1 and (history.restarts or plan.bad_inputs or plan.event in FAULTS):
            trouble = FAILED_NEIGHBOUR
        succeeded = number not in history.dead and arrived.issuperset(plan.lines_of(number))
        fates[number] = Fate(succeeded, history.runs[number], trouble)
    outputs = sum(len(history.lines(queue)) for queue in plan.output_queues)
    return Outcome(fates, {"outputs": outputs, "restarts": len(history.restarts), "seconds": round(history.seconds)})


def import_from(release: Release, module: str) -> ModuleType:
    """Import a module of either release. The package has only relative imports, so it works under a second name."""
    if (release.code / "__init__.py").samefile(penstock.__file__):
        return import_module(f"penstock.{module}")
    if "other_penstock" not in sys.modules:
        spec = spec_from_file_location("other_penstock", release.code / "__init__.py")
        sys.modules[spec.name] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[spec.name])
        # This function knows only the package's real name. It matters for pickles, which a broker does not write.
        import_module("other_penstock.common.moved").keep_stored_names = lambda module: None
    return import_module(f"other_penstock.{module}")


def simulate_broker(broker: Release) -> None:
    """Give the simulator the nodes of `broker`, and the working tree's latency and points of faults."""
    network = import_from(WORKING_TREE, "testing.simulation.network")
    try:
        nodes = import_from(broker, "embedded.nodes")
    except ModuleNotFoundError:  # 0.10.0 has them elsewhere.
        nodes = import_from(broker, "testing.nodes")
    network.Nodes, network.Limits, world.Network = nodes.Nodes, nodes.Limits, network.Network
    connection.FaultPoints = import_from(WORKING_TREE, "testing.simulation.connection").FaultPoints


def play_safely(play, parent: Path, plan) -> tuple[int, Outcome | str]:
    """Return the seed and its outcome, or a traceback in place of the outcome."""
    directory = parent / str(plan.seed)
    directory.mkdir()
    try:
        return plan.seed, play(plan, directory)
    except Exception:
        return plan.seed, traceback.format_exc(limit=-4)


def play_all(order: Order, directory: Path) -> dict[int, Outcome | str]:
    if order.subject == "services":
        simulate_broker(order.broker)
        gc.freeze()
        return dict(play_safely(partial(play_service, order), directory, plan) for plan in order.plans)
    setup = Setup(order.broker.python, order.clients.python, order.patience_s, order.bug)
    threads = ThreadPoolExecutor(order.parallel)
    try:
        return dict(threads.map(partial(play_safely, partial(play_jobs, setup), directory), order.plans))
    finally:
        setup.interrupted.set()
        threads.shutdown(cancel_futures=True)


def main(directory: Path) -> None:
    order = pickle.loads((directory / "order.pickle").read_bytes())
    assert (order.clients.code / "__init__.py").samefile(penstock.__file__), f"{penstock.__file__} is another release"
    logging.disable(logging.WARNING)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    (directory / "outcomes.pickle").write_bytes(pickle.dumps(play_all(order, directory)))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
