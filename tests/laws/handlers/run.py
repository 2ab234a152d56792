"""Plays a chain of handlers on real pools: first in peace, then through the event, and then in peace again."""

import json
import os
import signal
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Any

from faults.cluster import Cluster

import penstock

from ..stage import START_S, Stage
from .chain import Chain
from .code import RENAMED_MODULE
from .history import History
from .laws import judge
from .plan import PARTS, Plan
from .pools import Call, Pools
from .work import RELEASE_FILE, Item, RenamedItem

STEP_S = 0.03
WAIT_S = 90
FULL_S = 1
BACKLOG = 40  # Inputs are sent in groups of this size. During the event, at least as many messages are unfinished.


class Stuck(Exception):
    """Ends a run that cannot go on. Its argument is the reason."""


def play(plan: Plan, stage: Stage) -> dict[str, list[str]]:
    """Return the violations by law. If a pool, a command or the chain does not do its work, that is `ends`."""
    with ExitStack() as stack:
        if plan.event == "failover":
            directory = stack.enter_context(TemporaryDirectory(prefix="laws-"))  # The path of a socket has to be short.
            cluster = stack.enter_context(Cluster(Path(directory)))
            endpoint = ",".join(cluster.endpoints)
        else:
            stage.start_broker()
            cluster = None
            endpoint = stage.endpoint
        client = stack.enter_context(penstock.connect(endpoint, retry_for=START_S))

        run = Run(plan, stage, client, Pools(plan, stage, endpoint), cluster)
        try:
            run.start()
            run.send_in_peace()
            run.play_event()
            run.send_in_peace()
            run.finish()
        except Stuck as error:
            return {"ends": [str(error)]}
    return judge(run.history)


class Run:
    """The operator of one chain."""

    def __init__(
        self, plan: Plan, stage: Stage, client: penstock.Client, pools: Pools, cluster: Cluster | None
    ) -> None:
        self.history = History(plan)
        self._plan = plan
        self._stage = stage
        self._client = client
        self._pools = pools
        self._cluster = cluster
        self._chain = Chain(self.history, client)
        self._has_load = False
        self._is_collecting = plan.has_limits  # Without limits, the results can stay in their queue until the end.

    def start(self) -> None:
        """Create the chain and start its pools."""
        self._chain.create()
        for _ in range(self._plan.pools):
            self._pools.start()
        self._wait_for_pools()

    def send_in_peace(self) -> None:
        """Send inputs, and wait until they have passed the whole chain."""
        self._chain.send(BACKLOG)
        self._wait_until_settled()

    def play_event(self) -> None:
        """Play the event while the handlers are busy, and wait until the chain has recovered."""
        first_number = self.history.input_count
        self._has_load = True
        call = self._wait_for_call(self._plan.target, first_number)
        match self._plan.event:
            case "sigterm":
                self._replace_pool(call.pool, signal.SIGTERM)
            case "restart":
                self._run_command("restart", "pool restart")
            case "drain":
                self._drain(call.pool)
            case "full":
                self._fill_results()
            case "kill_handler":
                os.kill(call.pid, signal.SIGKILL)
            case "kill_pool":
                self._replace_pool(call.pool, signal.SIGKILL)
            case "failover":
                self._fail_over()
            case "grace":
                self._stop_during_long_call()
            case "rename" | "rename_restart":
                self._deploy_renamed_field()
            case "broken_hook":
                self._deploy_broken_code("the model was not copied")
            case "missing_send_to":
                self._deploy_broken_code("typo")
            case "hung_call":
                self._restart_during_hung_call()
            case "full_grace":
                self._fill_results()
                call = self._wait_for_call(self._plan.links[-1].index, first_number=0)
                self._replace_pool(call.pool, signal.SIGTERM)

        self._is_collecting = self._plan.has_limits
        self._wait_for_pools()
        self._has_load = False
        self._wait_until_settled()
        self.history.disturbed_inputs = range(first_number, self.history.input_count)

    def finish(self) -> None:
        """Collect the remaining results, and write all results to a file that helps to understand a failure."""
        self._chain.collect()
        lines = [json.dumps(result) + "\n" for result in self.history.results]
        (self._stage.directory / "results.jsonl").write_text("".join(lines))

    def _replace_pool(self, name: str, signal_number: int) -> None:
        self._pools.end(name, signal_number)
        self._wait(lambda: self._stage.poll(name) is not None, f"{name} has not exited")
        (self._stage.directory / RELEASE_FILE).touch()
        self._pools.start()

    def _drain(self, name: str) -> None:
        def is_drained() -> bool:
            return any(report.name == name and report.drain == "drained" for report in self._client.pools())

        self._run_command("drain", f"pool drain {name}")
        self._wait(is_drained, f"{name} is not drained")
        self._run_command("resume", f"pool resume {name}")

    def _fill_results(self) -> None:
        """Stop collecting results, and keep their queue full for a while."""
        self._is_collecting = False
        self._wait(self._chain.is_full, "the queue of results is not full")
        # This is the length of the event. The laws hold however often the broker refuses an output meanwhile.
        self._stage.sleep(FULL_S)

    def _fail_over(self) -> None:
        primary = self._cluster.primary()
        self._chain.send(BACKLOG)  # Finding the primary may have taken as long as the earlier inputs.
        self._cluster.kill(primary)
        self._cluster.primary(other_than=primary)

    def _stop_during_long_call(self) -> None:
        self._replace_pool(self._start_long_call().pool, signal.SIGTERM)

    def _start_long_call(self) -> Call:
        self._has_load = False  # The long call has to be the latest call of its handler.
        number = self.history.input_count
        self._chain.send(1, held_by=self._plan.target)
        call = self._wait_for_call(self._plan.target, number)
        self._has_load = True
        return call

    def _restart_during_hung_call(self) -> None:
        call = self._start_long_call()
        self._pools.start_command("restart", "pool restart")
        # Generators before this handler turn one input into several events, which all hang.
        events = PARTS ** sum(link.is_generator for link in self._plan.links[: call.handler])
        started_at_once = min(events, self._plan.pools * self._plan.concurrency)
        self._wait(
            lambda: self._pools.count_calls(call.handler, call.number) > started_at_once, "the hung call goes on"
        )
        (self._stage.directory / RELEASE_FILE).touch()
        self._wait_for_command("restart", "pool restart")

    def _deploy_renamed_field(self) -> None:
        """Run new code beside the old pools, and stop those once the senders have changed to the new shape."""
        old_pools = [*self._pools.running]
        self._pools.module = RENAMED_MODULE
        self._pools.write_code("rename")
        self._pools.start()
        self._wait_for_pools()

        self._chain.shapes = [Item, RenamedItem]
        self._chain.send(3 * BACKLOG)
        if self._plan.event == "rename_restart":
            self._stage.start_broker()
        self._chain.send(BACKLOG)
        self._has_load = False
        self._wait_until_settled()

        self._chain.shapes = [RenamedItem]
        self._has_load = True
        for name in old_pools:
            self._pools.end(name, signal.SIGTERM)
            self._wait(lambda name=name: self._stage.poll(name) is not None, f"{name} has not exited")

    def _deploy_broken_code(self, cause: str) -> None:
        self._pools.write_code(self._plan.event)
        self._run_command("restart", "pool restart", exit_code=1)
        if cause not in (self._stage.directory / "restart.log").read_text():
            raise Stuck(f"`pool restart` does not show the cause: {self._read_log('restart')}")

    def _run_command(self, name: str, command: str, exit_code: int = 0) -> None:
        self._pools.start_command(name, command)
        self._wait_for_command(name, command, exit_code)

    def _wait_for_command(self, name: str, command: str, exit_code: int = 0) -> None:
        self._wait(lambda: self._stage.poll(name) is not None, f"`{command}` has not finished")
        if self._stage.poll(name) != exit_code:
            raise Stuck(f"`{command}` has exited with {self._stage.poll(name)}: {self._read_log(name)}")

    def _wait_for_call(self, handler: int, first_number: int) -> Call:
        return self._wait(lambda: self._pools.find_call(handler, first_number), f"handler {handler} is not called")

    def _wait_for_pools(self) -> None:
        def are_running() -> bool:
            phases = {report.name: [handler.phase for handler in report.handlers] for report in self._client.pools()}
            expected = ["running"] * len(self._plan.links)
            return all(phases.get(name) == expected for name in self._pools.running)

        self._wait(are_running, "the broker does not list all handlers as running")

    def _wait_until_settled(self) -> None:
        self._wait(lambda: self._chain.count_unfinished() == 0, "the handlers have not settled their inputs")

    def _wait(self, condition: Callable[[], Any], complaint: str) -> Any:
        """Tend both ends of the chain until `condition` returns a true value, and return that value."""
        deadline = monotonic() + WAIT_S
        while not (value := condition()):
            if self._has_load and self._chain.count_unfinished() < BACKLOG:
                self._chain.send(BACKLOG)
            if self._is_collecting:
                self._chain.collect()
            for name in self._pools.running:
                if self._stage.poll(name) is not None:
                    raise Stuck(f"{name} has exited: {self._read_log(name)}")
            if monotonic() > deadline:
                raise Stuck(f"{complaint} after {WAIT_S} s")
            self._stage.sleep(STEP_S)
        return value

    def _read_log(self, name: str) -> str:
        return (self._stage.directory / f"{name}.log").read_text()[-1000:]
