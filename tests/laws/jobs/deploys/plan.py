"""Draws the deploy of a seed. The parts of the seed's ordinary program stay as they are."""

from dataclasses import dataclass
from random import Random

from ..plan import Plan, draw_real

OLD, NEW = "old", "new"  # These are the two releases of the tasks module.
PARAMETERS = {  # For each change, these are the parameters that each release has in addition to `n`.
    "added": {OLD: (), NEW: ("scale",)},
    "renamed": {OLD: ("factor",), NEW: ("scale",)},
    "removed": {OLD: ("factor",), NEW: ()},
    "broken": {OLD: (), NEW: ()},  # The new release cannot be imported.
}
CHOICES = {
    "deploy": (*PARAMETERS,),
    "rollout": (
        "restart",  # One command restarts all pools.
        "canary",  # The command restarts the first pool, and the second pool keeps the old release.
        "beside",  # A pool with the new release starts beside the old pools.
    ),
    "layout": (
        "edited",  # The module is overwritten.
        "link",  # The pools work behind a link, which is pointed at another directory.
        "replaced",  # The pools' directory is moved away, and another directory takes its name.
    ),
    "submission": ("task", "name", "mixed"),  # Jobs are submitted through the task object, by name, or in both ways.
    "complication": (
        "none",
        "long_job",  # A job outlasts the grace period of its pool.
        "slow_jobs",  # The jobs take so long that a pool with the wrong release has time to refuse them repeatedly.
        "retries",  # Some jobs fail once.
        "broker",  # The broker is killed and restarted while jobs for both releases are waiting.
    ),
    "required": (False, True),  # Whether the changed parameters lack a default.
    "old_pools": (1, 2),
    "shared_host": (False, True),
}
# A pool does not check the arguments of a batch task, so a deploy of such a task has less to show.
SHARE, BATCH_SHARE = 1 / 2, 1 / 5


@dataclass(frozen=True)
class DeployPlan(Plan):
    """An ordinary program, and the deploy that follows it."""

    deploy: str
    rollout: str
    layout: str
    submission: str
    complication: str
    required: bool
    old_pools: int
    shared_host: bool

    @property
    def is_broken(self) -> bool:
        return self.deploy == "broken"

    @property
    def has_retries(self) -> bool:
        return self.complication == "retries"

    @property
    def attempts(self) -> int:
        """The deployed task's `max_failures`. No attempt is spare, so a refusal that counts kills its job."""
        return 2 if self.has_retries else 1

    @property
    def work_s(self) -> float:
        """The time that a call of the deployed task takes."""
        return 0.5 if self.complication == "slow_jobs" else 0.1

    @property
    def pools_to_restart(self) -> list[str]:
        """The pools that the command is asked to restart."""
        count = {"restart": self.old_pools, "canary": 1, "beside": 0}[self.rollout]
        return [f"pool{index}" for index in range(count)]

    @property
    def final_releases(self) -> set[str]:
        """The releases that should be running after the deploy."""
        if self.is_broken:
            return {OLD}
        return {NEW} if self.rollout == "restart" else {OLD, NEW}

    def accepts(self, release: str, names: tuple[str, ...]) -> bool:
        """Return whether a release can run a job that has the arguments `names` in addition to `n`."""
        if self.is_batch:
            return True
        parameters = PARAMETERS[self.deploy][release]
        return names == parameters or not (names or self.required)


def draw_with_deploy(seed: int, **changes: object) -> Plan:
    """Return the plan of a seed for real pools, which may have a deploy.

    A change of a part of the deploy forces a deploy, and `deploy="any"` leaves its kind to the seed. Otherwise, a seed
    has no deploy if a trouble or an event is asked for.
    """
    deploy_changes = {part: value for part, value in changes.items() if part in CHOICES}
    program_changes = {part: value for part, value in changes.items() if part not in CHOICES}
    program = draw_real(seed, **program_changes)

    if deploy_changes:
        has_deploy = deploy_changes.get("deploy") != "none"
    elif "trouble" in changes or "event" in changes:
        has_deploy = False
    else:
        has_deploy = Random(f"{seed} has deploy").random() < (BATCH_SHARE if program.is_batch else SHARE)
    if not has_deploy:
        return program

    if deploy_changes.get("deploy") == "any":
        del deploy_changes["deploy"]
    return DeployPlan(**program.to_fields(), **_draw_parts(program, deploy_changes))


def _draw_parts(program: Plan, changes: dict[str, object]) -> dict[str, object]:
    """Return the parts of a deploy. Raises ValueError if a change does not fit the other parts."""
    parts = {}

    def pick(part, choices):
        parts[part] = changes.get(part, Random(f"{program.seed} deploy {part}").choice(choices))
        if parts[part] not in choices:
            allowed = ", ".join(dict.fromkeys(str(choice).lower() for choice in choices))
            raise ValueError(f"with the other parts of seed {program.seed}, {part} must be one of {allowed}")
        return parts[part]

    may_be_broken = changes.get("rollout", "restart") == "restart"
    deploy = pick("deploy", ("added", "renamed", "removed") * 2 + ("broken",) * may_be_broken)
    rollout = pick("rollout", ["restart"] if deploy == "broken" else (*CHOICES["rollout"], "restart"))
    pick("layout", CHOICES["layout"])
    pick("submission", CHOICES["submission"])
    # A batch that raises an exception is halved, and so repeats good jobs.
    pick("complication", [name for name in CHOICES["complication"] if name != "retries" or not program.is_batch])
    # During a restart of all pools, the waiting jobs have to fit both releases.
    pick("required", [False] if rollout == "restart" else CHOICES["required"])
    pick("old_pools", [2] if rollout == "canary" else (1, 2, 2))
    pick("shared_host", (False, False, True))
    return parts
