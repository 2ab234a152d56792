"""Gives each MPI call a world of exactly its size, and keeps idle worlds for later calls.

A world is the processes of one run of `mpiexec`. The first world has all ranks of the pool. It shows that MPI works,
and reports the place (host, cores and GPUs) of each rank (`places.py`). Smaller worlds start when calls need them.
A world can serve any ranks of the pool that have the same places as its own. On one host without GPUs, only their
number matters.

If the launcher cannot start a smaller world, all calls **share** one world with all ranks (`rank/shared_world.py`).
`why_shared` in the settings then has the reason, and is otherwise "".
"""

import logging
import math
import os
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from selectors import BaseSelector
from typing import Any

from ...common.system import system
from ..dispatch.job_dispatcher import JobDispatcher
from ..dispatch.processes import Team
from ..process.places import Place
from ..protocol.cancel_flags import CancelFlags
from ..protocol.pool_settings import PoolSettings
from .config import PoolPlan
from .host_outage import HostOutage
from .hosts import launcher_names, names_of
from .launcher import NoMpi
from .mpi_ranks import MpiRanks
from .parking import MEMORY_SHARE, UNUSED_S
from .world_start import WorldStart, start_probe

log = logging.getLogger("penstock")

CHECK_S = 0.5  # The interval between checks that the ranks of a quiet pool are alive.
CHECK_MIN_S = 0.01  # A busy pool checks no more often than this.
# Idle worlds may have this many processes for each rank of the pool, but at least IDLE_MIN in all.
IDLE_PER_RANK = 3
IDLE_MIN = 16
# The first smaller world gets this many seconds to start, plus TRIAL_FACTOR times as long as the first world took.
TRIAL_S = 10.0
TRIAL_FACTOR = 10


@dataclass(slots=True, eq=False)
class _World:
    processes: MpiRanks
    locations: tuple[Place, ...]  # Empty if the world has all ranks.
    ranks: tuple[int, ...]  # The ranks of the pool that it serves, or served last.
    used_s: float
    bundle: str  # The code that it runs, or "" for the pool's own code.
    is_verified: bool = False  # Whether its ranks have been ready once, and their places have been checked.


class MpiWorlds:
    """The MPI worlds of a pool. `variables` are added to the environment of their processes.

    `failed` is set to the ranks that keep dying at their start. `restarts` counts the deaths of all worlds. `state`
    describes the processes for the pool's state file. `output_fds` has the descriptors for their stdout and stderr, if
    these are not the pool's log.
    """

    def __init__(
        self,
        plan: PoolPlan,
        settings: PoolSettings,
        variables: Mapping[str, str],
        cancel_flags: CancelFlags,
        selector: BaseSelector,
        dispatcher: JobDispatcher,
        output_fds: tuple[int, int] | None = None,
    ) -> None:
        self._output_fds = output_fds
        self._bundle = dispatcher.mpi_bundle or ""  # The code of the next world that has all ranks.
        self._plan = plan
        self._settings = settings
        self._variables = variables
        self._cancel_flags = cancel_flags
        self._selector = selector
        self._dispatcher = dispatcher
        self._calls = dispatcher.mpi

        self._worlds: list[_World] = []
        self._leaving: list[_World] = []  # These worlds finish their calls and exit.
        self._locations: list[Place] = []  # The place of each rank of the pool, once the first world is ready.
        self._host_order: dict[str, int] = {}  # The position of each host in the first world.
        self._sizes: set[int] = set()  # The sizes of the smaller worlds that the launcher has managed to start.
        self._trial_s = math.inf  # How long the first smaller world may take to start.
        self._checked_s = 0.0  # The time of the latest check.
        self._is_check_due = True  # Whether `check` should be called again soon.
        self.failed: MpiRanks | None = None
        self.outage: HostOutage | None = None  # It is set once a pool on several hosts has worked.
        self.restarts = 0
        self.state: dict[str, Any] = {}

        self._calls.worlds = self
        if plan.config.launcher and "{ranks}" not in plan.config.launcher and plan.config.ranks > 1:
            self._switch_to_shared_world("the launcher has no {ranks}")

    @property
    def ready(self) -> bool:
        """Return whether the pool's start or resizing is over. Running calls do not delay that."""
        if not self._worlds:
            return any(self._calls.in_world(world.processes) for world in self._leaving)
        return all(world.is_verified for world in self._worlds)

    @property
    def missing_hosts(self) -> str:
        """The names of the unreachable hosts for which the pool is waiting, or ""."""
        return "" if self.outage is None else self.outage.missing

    @property
    def is_available(self) -> bool:
        return bool(self._locations) and not (self._settings.why_shared and not self._is_shared_ready)

    @property
    def _is_shared_ready(self) -> bool:
        return bool(self._worlds) and self._worlds[0].processes.ready

    def take(self, ranks: tuple[int, ...], bundle: str) -> Team | None:
        """Return the MPI processes for these ranks of the pool, or None if they are not ready yet.

        A suitable world is started if there is none. `bundle` identifies the code, and is "" for the pool's own code.
        """
        if self._settings.why_shared:
            # If the shared world has other code, replace it as soon as it is idle.
            if not self._worlds or self._worlds[0].bundle != bundle:
                if self._worlds and not self._calls.in_world(self._worlds[0].processes):
                    self._bundle = bundle
                    self._dismiss(self._worlds[0])
                return None
            shared = self._worlds[0].processes
            # An earlier job may have remembered the size of the whole world, so a smaller job needs new processes.
            if shared.knows_world_size and len(ranks) < len(self._locations):
                shared.is_spent = self._is_check_due = True
            return Team(shared, {rank: rank for rank in ranks}) if shared.ready else None

        # Otherwise the call gets a world of its own. The team maps each rank in that world to a rank of the pool.
        world = self._find_world(ranks, bundle) or self._add_world(ranks, bundle)
        world.ranks = ranks
        world.used_s = time.monotonic()
        is_ready = world.is_verified and world.processes.ready
        return Team(world.processes, dict(enumerate(self._sort_ranks(ranks)))) if is_ready else None

    def resize(self, plan: PoolPlan) -> None:
        """Start again with the ranks of this plan. Running calls finish in their old worlds."""
        self._plan = plan
        self._locations = []
        for world in [*self._worlds]:
            self._dismiss(world)

    def check(self) -> None:
        """Start, replace and remove worlds. Raises NoMpi if MPI does not work."""
        # If the last check was too recent, skip this check, and ask to be called again soon.
        self._is_check_due = time.monotonic() < self._checked_s + CHECK_MIN_S
        if self._is_check_due:
            return

        self._check_leaving()
        self._add_full_world_if_needed()
        self._check_active()

        # Check again soon if a world has yet to be started, unless the pool is waiting for hosts.
        self._is_check_due |= not self.missing_hosts and any(entry.processes.world is None for entry in self._worlds)
        self._checked_s, self.state = time.monotonic(), self._describe()

    def _check_leaving(self) -> None:
        """Check the dismissed worlds, and forget those whose `mpiexec` has exited."""
        for world in [*self._leaving]:
            world.processes.check()
            if world.processes.world is None:
                self._leaving.remove(world)
                world.processes.close()

    def _add_full_world_if_needed(self) -> None:
        """Add a world with all ranks if the pool needs one and has no world."""
        # It waits for the leaving worlds to exit if worlds are shared, or if a custom launcher has not yet started a
        # smaller world.
        may_overlap = not self._settings.why_shared and (self._sizes or not self._plan.config.launcher)
        is_needed = self._plan.needs_mpi or self._settings.why_shared or not self._locations
        if not self._worlds and is_needed and (may_overlap or not self._leaving):
            self._add_world(tuple(range(self._plan.config.ranks)), self._bundle)

    def _check_active(self) -> None:
        """Check the hosts and the worlds in use, and switch to a shared world if a smaller one cannot start."""
        # While hosts are being probed, a world that has died (`processes.world` is None) is not started again.
        if self.outage is not None:
            self.outage.check()
        for world in [*self._worlds]:
            if self.outage is not None and self.outage.is_suspected and world.processes.world is None:
                if self.outage.missing:
                    world.processes.forget_failed_starts()
                if error := self.outage.error:
                    world.processes.error = error
                    self.failed = world.processes
            elif reason := self._check_world(world):
                self._switch_to_shared_world(
                    f"the launcher cannot start a world of {len(world.ranks)} beside others ({reason})"
                )
                break

    def wait_s(self) -> float:
        """Return the number of seconds until `check` should be called again."""
        return CHECK_MIN_S if self._is_check_due else CHECK_S

    def end_surplus(self) -> None:
        """Stop the idle worlds that were used longest ago, if there are too many or they use too much memory."""
        if self.missing_hosts:  # The worlds that have died must stay, because `check` reports the outage through them.
            return
        ranks = self._plan.config.ranks
        # Go from the most recently used world to the oldest, and add up what the idle worlds cost. Their memory may be
        # a fixed fraction of the pool's.
        process_count = 0
        free_bytes = self._plan.resources.memory_bytes // MEMORY_SHARE
        for world in sorted(self._list_idle(), key=lambda world: -world.used_s):
            process_count += len(world.ranks)
            # The first process for each rank is always kept, so only further processes count against the memory.
            if process_count > ranks and world.processes.world is not None:
                free_bytes -= sum(map(system.resident_bytes, world.processes.world.pids))
            # A world with the pool's own code never gets too old if the pool's tasks need MPI.
            is_old = (world.bundle or not self._plan.needs_mpi) and time.monotonic() - world.used_s > UNUSED_S
            if (
                (is_old and not self._settings.why_shared)
                or free_bytes < 0
                or process_count > max(IDLE_MIN, IDLE_PER_RANK * ranks)
            ):
                self._dismiss(world)

    def interrupt(self) -> None:
        """Interrupt all running tasks, because `close` is about to kill them."""
        for world in (*self._worlds, *self._leaving):
            world.processes.interrupt()

    @property
    def is_unwinding(self) -> bool:
        return any(world.processes.is_unwinding for world in (*self._worlds, *self._leaving))

    def close(self, at_once: bool) -> None:
        """Shut down all worlds. Unless `at_once` is true, first wait for their processes to exit cleanly."""
        all_processes = [world.processes for world in (*self._worlds, *self._leaving)]
        while not at_once and any(processes.world is not None for processes in all_processes):
            for processes in all_processes:
                processes.stop()
            time.sleep(0.005)
        for processes in all_processes:
            processes.close()
        if self.outage is not None:
            self.outage.close()
        self.state = {}

    def abandon(self) -> None:
        """Kill all worlds, and put their calls back among the waiting jobs."""
        self.close(at_once=True)
        for world in (*self._worlds, *self._leaving):
            self._calls.handle_world_exit(world.processes, None, "MPI does not start", {}, is_outside=True)

    def _sort_ranks(self, ranks: tuple[int, ...]) -> list[int]:
        """Return ranks of the pool in the order of their world. Launchers number a smaller world host by host."""
        if len(self._host_order) < 2 or len(ranks) == len(self._locations) or not self._locations:
            return [*ranks]
        return sorted(ranks, key=lambda rank: self._host_order[self._locations[rank].host])

    def _locations_of(self, ranks: tuple[int, ...]) -> tuple[Place, ...]:
        is_all = len(ranks) == self._plan.config.ranks
        return () if is_all else tuple(self._locations[rank] for rank in self._sort_ranks(ranks))

    def _list_idle(self) -> list[_World]:
        requested = self._calls.requested_ranks
        return [
            world
            for world in self._worlds
            if world.ranks not in requested and not self._calls.in_world(world.processes)
        ]

    def _find_world(self, ranks: tuple[int, ...], bundle: str) -> _World | None:
        """Return the world that these ranks already have, or an idle one that fits, or None.

        A ready world is preferred.
        """
        worlds = [world for world in self._worlds if world.bundle == bundle]
        current = max((world for world in worlds if world.ranks == ranks), key=lambda world: world.used_s, default=None)
        if current is not None and (current.processes.ready or self._calls.in_world(current.processes)):
            return current

        # The ranks have no usable world of their own. Any idle world whose processes are in the same places will do.
        locations = self._locations_of(ranks)
        requested = self._calls.requested_ranks
        fitting = [
            world for world in worlds if world.locations == locations and not self._calls.in_world(world.processes)
        ]
        ready = (world for world in fitting if world.processes.ready)
        # Take a ready world, or else the ranks' own starting world, or else a starting world that no call waits for.
        return next(ready, current) or next((world for world in fitting if world.ranks not in requested), None)

    def _add_world(self, ranks: tuple[int, ...], bundle: str = "") -> _World:
        """Add and return a world for these ranks of the pool. Its processes start at the next `check`.

        First dismiss the idle worlds that use the same GPUs, and those that exceed the limits on idle worlds.
        """
        locations = self._locations_of(ranks)  # This is empty for a world with all ranks.
        gpus = {gpu for location in locations or self._locations for gpu in location.gpus}
        if gpus:
            for world in self._list_idle():  # A process keeps the memory of its GPUs until it exits.
                if any(location.gpus & gpus for location in world.locations or self._locations):
                    self._dismiss(world)
        self.end_surplus()

        # Each world gets a new number.
        self._settings = replace(self._settings, world=self._settings.world + 1)
        settings = replace(self._settings, is_for_bundle=bool(bundle))
        start = WorldStart(self._plan, settings, self._variables, self._cancel_flags, locations, self._locations)
        # The first smaller world is a trial of the launcher, and has a time limit for its start.
        is_trial = locations and not self._sizes and not self._plan.resources.overbooks
        trial_s = self._trial_s if is_trial else math.inf
        processes = MpiRanks(start, self._selector, self._dispatcher, self._count_death, trial_s, self._output_fds)
        self._worlds.append(_World(processes, locations, ranks, time.monotonic(), bundle))
        self._is_check_due = True
        return self._worlds[-1]

    def _count_death(self, may_be_outage: bool) -> None:
        self.restarts += 1
        if may_be_outage and self.outage is not None:
            self.outage.suspect()

    def _dismiss(self, world: _World) -> None:
        world.processes.is_spent = True
        world.processes.is_wanted = False
        self._is_check_due = True
        self._worlds.remove(world)
        self._leaving.append(world)

    def _check_world(self, world: _World) -> str:
        """Check a world. If it shows that the launcher cannot start smaller worlds, return the reason, or else "".

        When a world is ready for the first time, record what it shows about the hosts and the launcher.
        """
        processes = world.processes
        # A smaller world is a trial if the launcher has not started a world of its size before.
        is_trial = bool(world.locations) and len(world.ranks) not in self._sizes
        is_trial &= not self._plan.resources.overbooks  # A shared world could not be larger than the pool.
        if is_trial and processes.world is not None and processes.world.foreign_library:
            return "it started another number of ranks"

        # An error during a trial is blamed on the launcher. Any other error is raised, or is reported through `failed`.
        try:
            processes.check()
        except NoMpi as error:
            if not is_trial:
                raise
            return error.message
        if processes.error and is_trial:
            return processes.error
        if processes.error:
            self.failed = processes
        if world.is_verified or processes.world is None or not processes.ready:
            return ""

        # The world is ready for the first time.
        world.is_verified = True
        locations = [location for _, location in sorted(processes.world.locations.items())]
        if not self._locations:  # This is the first world, which has all ranks.
            start_s = time.monotonic() - processes.world.started_s
            self._trial_s = TRIAL_S + TRIAL_FACTOR * start_s
            # On several hosts, prepare the probes that look for unreachable hosts.
            if (hosts := self._plan.config.hosts) and self.outage is None:
                names = dict.fromkeys(names_of(hosts) or launcher_names(hosts, locations, os.environ).values())
                self.outage = HostOutage([*names], partial(start_probe, self._plan, self._settings.folder), start_s)
            self._adopt_locations(locations)
        elif world.locations:  # This is a smaller world.
            self._sizes.add(len(world.ranks))
            if sorted(entry.host for entry in locations) != sorted(entry.host for entry in world.locations):
                return "it chose other hosts than the pool"
        return ""

    def _adopt_locations(self, locations: list[Place]) -> None:
        """Record the place of each rank, as the first world has reported it.

        With a custom launcher, also start the smallest world that a task needs, to see at once whether that works.
        """
        self._locations = locations
        hosts = [location.host for location in locations]
        self._host_order = {host: number for number, host in enumerate(dict.fromkeys(hosts))}
        self._dispatcher.set_hosts(hosts if self._plan.config.hosts else [])

        sizes = [task.ranks for task in self._plan.all_tasks.values() if isinstance(task.ranks, int)]
        smallest = min(sizes, default=len(locations))
        if self._plan.config.launcher and not self._settings.why_shared and smallest < len(locations):
            self._add_world(tuple(range(smallest)))

    def _switch_to_shared_world(self, reason: str) -> None:
        """Log a warning, and replace all worlds with one world that all MPI jobs share from now on."""
        log.warning(
            "%s, so all MPI jobs share one world of %d ranks. A smaller job fails if it uses MPI.COMM_WORLD in Python. "
            "The pool cannot check compiled code: with MPI_COMM_WORLD, such a job can hang or return a wrong result. "
            "To give each job its own world, use a launcher such as 'mpiexec -n {ranks}'",
            reason,
            self._plan.config.ranks,
        )
        self._settings = replace(self._settings, why_shared=reason)
        self.resize(self._plan)

    def _describe(self) -> dict[str, Any]:
        running = [(entry, world) for entry in (*self._worlds, *self._leaving) if (world := entry.processes.world)]
        return {
            "launcher": running[0][1].pid if running else None,
            "ranks": [pid for _, world in running for pid in world.pids],
            "serving": [rank for entry, world in running for rank in entry.ranks[: len(world.pids)]],
            "files": [file for _, world in running for file in world.files],
            "hosts": [location.host for location in self._locations] if self._plan.config.hosts else [],
        }
