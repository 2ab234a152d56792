"""Plays a deploy on a real broker and real pools, until its jobs have finished or a law is broken."""

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from math import inf
from time import monotonic
from typing import BinaryIO

import penstock
from penstock.client.types.info import PoolInfo

from ...stage import START_S, Stage
from ..run import JUDGE_S, RUN_S, STEP_S
from .code import MODULE, QUEUE, Installation
from .history import Command, History, Pool
from .laws import judge
from .plan import NEW, OLD, DeployPlan
from .submitter import Submitter
from .work import LONG_JOB, RELEASE_FILE

GRACE_S = 1
COLLECTORS = 32  # Each waits for the jobs of one submission, and fewer submissions than this are ever unfinished.


class BrokenLaws(Exception):
    """Ends a run. Its argument has the violations by law."""


def play(plan: DeployPlan, stage: Stage) -> dict[str, list[str]]:
    """Return the violations by law. If the deploy or its jobs never finish, that is reported as `ends`."""
    started = monotonic()
    stage.start_broker()
    with (
        (stage.directory / "calls.jsonl").open("w+b") as log,
        ThreadPoolExecutor(COLLECTORS) as threads,  # Closing the client ends their waits.
        penstock.connect(stage.endpoint, retry_for=START_S) as client,
    ):
        run = Run(plan, stage, client, log, threads)
        try:
            run.start()
            # The time that the processes took to start shows how busy the machine is.
            run.history.patience_s = stage.setup.patience_s + monotonic() - started
            run.deploy()
            run.finish()
        except BrokenLaws as broken:
            return broken.args[0]
        finally:
            run.write_jobs()
    return judge(run.history)


class Run:
    """The operator of one deploy."""

    def __init__(
        self, plan: DeployPlan, stage: Stage, client: penstock.Client, log: BinaryIO, threads: ThreadPoolExecutor
    ) -> None:
        self.history = History(plan)
        self._plan, self._stage, self._client, self._log = plan, stage, client, log
        self._installation = Installation(plan, stage.directory)
        self._submitter = Submitter(self.history, client, self._installation, threads)
        self._deadline = monotonic() + RUN_S
        self._judged = 0.0
        self._partial_line = b""
        self._old_code = ""  # The broker lists the pools of the old release with this version.
        self._long_job_ends = inf

    def start(self) -> None:
        """Start the old pools, and wait until the broker lists them."""
        plan = self._plan
        options = {"keys": {"ordered_by": "key"}, "tenant": {"fair_by": "tenant"}}.get(plan.sharing, {})
        self._client.create_queue(QUEUE, max_failures=plan.attempts, retry_delay=0, **options)
        for index in range(plan.old_pools):
            self._start_pool(index)
        for index in range(plan.old_pools):
            self._stage.wait_for(f"pool{index}", "ready for")
        self._wait(lambda: len(self.history.pools) == plan.old_pools, "the broker does not list the old pools")

    def deploy(self) -> None:
        """Put the new release to work, while the pools always have jobs."""
        plan, history = self._plan, self.history
        if plan.complication == "long_job":
            self._submitter.submit_long_job()
            self._wait(lambda: history.calls_of[LONG_JOB], "the long job has not started")
        self._wait(lambda: history.calls, "no job has started", has_load=True)

        self._installation.install_new_release()
        if plan.rollout == "beside":
            self._start_pool(plan.old_pools)
            self._wait(lambda: len(history.pools) > plan.old_pools, "the new pool has not started", has_load=True)
        else:
            names = plan.pools_to_restart if plan.rollout == "canary" else []
            history.command = Command(monotonic())
            self._stage.start("restart", self._stage.setup.pool_python, ["pool", "restart", *names])
            self._wait(lambda: history.command.exit_code is not None, "the command has not ended", has_load=True)
        self._long_job_ends = min(self._long_job_ends, monotonic() + 2 * GRACE_S)

    def finish(self) -> None:
        """Submit jobs for all running releases and for none of them, and wait until they have finished."""
        history = self.history
        self._submitter.submit_blocks()
        self._submitter.submit_unfit_jobs()
        self._submitter.submit_mixture()
        if self._plan.complication == "broker":
            self._stage.start_broker()
            history.broker_started = monotonic()
        self._wait(lambda: not history.list_unfinished(), "some jobs have not finished")

        self._submitter.submit_unfit_jobs()  # These find all pools idle, so they have no reason to wait.
        self._wait(lambda: not history.list_unfinished(), "the jobs that fit no pool have not died")

    def write_jobs(self) -> None:
        """Write each job with its outcome to jobs.jsonl, which helps to understand a failure."""
        with (self._stage.directory / "jobs.jsonl").open("w") as file:
            for number, job in self.history.jobs.items():
                outcome = self.history.outcomes.get(number)
                file.write(json.dumps({"job": number, **vars(job), **(vars(outcome) if outcome else {})}) + "\n")

    def _start_pool(self, index: int) -> None:
        name = f"pool{index}"
        command = f"pool start --tasks {MODULE} --ranks {self._plan.ranks} --name {name} --grace {GRACE_S}s"
        variables = {"LAWS_POOL": name, "LAWS_DIRECTORY": str(self._stage.directory)}
        if not self._plan.shared_host:
            variables["LAWS_HOST"] = f"host{index}"
        self._stage.start(name, self._stage.setup.pool_python, command.split(), self._installation.current, **variables)

    def _wait(self, condition: Callable[[], object], complaint: str, has_load: bool = False) -> None:
        """Record the history until `condition` is true. Raises BrokenLaws if a law is broken first."""
        history = self.history
        while not condition():
            if has_load:
                self._submitter.keep_backlog()
            self._stage.sleep(STEP_S)
            self._observe()
            if history.now > self._long_job_ends:
                (self._stage.directory / RELEASE_FILE).touch()
            if history.now > self._judged + JUDGE_S:
                self._judged = history.now
                if violations := judge(history):
                    raise BrokenLaws(violations)
            if history.now > self._deadline:
                raise BrokenLaws({"ends": [f"{complaint} after {RUN_S} s"]})

    def _observe(self) -> None:
        """Update the history. The log is read last, so that it has all calls that have led to the rest."""
        history = self.history
        self._observe_command()
        self._observe_pools()
        history.now = monotonic()
        history.outcomes = self._submitter.read_outcomes()
        *lines, self._partial_line = (self._partial_line + self._log.read()).split(b"\n")
        for line in lines:
            history.add(**json.loads(line))

    def _observe_command(self) -> None:
        command = self.history.command
        if command is None or command.exit_code is not None:
            return
        command.exit_code = self._stage.poll("restart")
        if command.exit_code is not None:
            command.end = monotonic()
            command.output = (self._stage.directory / "restart.log").read_text()

    def _observe_pools(self) -> None:
        """Record the release of each ready pool. Let the long job end once it has outlasted its pool's grace period."""
        history = self.history
        long_job_pools = {call.pool for call in history.calls_of[LONG_JOB]}
        for report in self._client.pools():
            if report.phase == "ready":
                self._record_release(report)
            elif report.name in long_job_pools:
                self._long_job_ends = min(self._long_job_ends, monotonic() + 2 * GRACE_S)
        for name, pool in history.pools.items():
            pool.has_exited = self._stage.poll(name) is not None

    def _record_release(self, report: PoolInfo) -> None:
        self._old_code = self._old_code or report.code
        release = OLD if report.code == self._old_code else NEW
        known = self.history.pools.get(report.name)
        is_updated = known is not None and (known.release, release) == (OLD, NEW)
        if known is None or is_updated:
            self.history.pools[report.name] = Pool(release, since=monotonic())
