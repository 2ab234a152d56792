"""The table that stores allocators and their allocations.

| key | value | written by |
|---|---|---|
| `allocators/NAME` | the settings | the user |
| `learned/NAME` | failures and pauses | the agent |
| `allocations/NAME/TAG` | one allocation | the agent |
| `output/NAME/TAG` | the output of an ended allocation | the agent |
| `agent` | the agent's identity and current errors | the agent |
| `agent/NUMBER` | the lock that ensures a single active agent | the agent |

Each row has only one writer, so there are no conflicting updates. Every write by the agent is conditional on it still
holding the lock.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from ..client import Client
from ..client.tables.locks import Lock
from ..client.tables.transaction import Transaction
from ..client.types.demand import KindDemand
from ..client.types.info import PoolInfo
from ..common.errors import AlreadyExists, InvalidArgument, NotFound, shown
from ..protocol.access import ALLOCATORS, is_protected
from .allocation import Allocation, Listed
from .allocator import Allocator, check_allocator_name
from .learned import AllocatorRecords, Learned, Observation

AGENT: Final = "agent"
# An agent that is started periodically, for example by cron, counts as running for this long after each run.
PERIODIC_AGENT_MS: Final = 300_000
CHANGES_MAX: Final = 500  # The most row changes in one transaction.
OUTPUT_MAX: Final = 65_536


def pools_of(records: AllocatorRecords, pools: Iterable[PoolInfo]) -> dict[str, list[PoolInfo]]:
    """Return an allocator's pools, keyed by the tag of their allocation.

    Pools choose their own names, so other users' pools are ignored. They could make an allocation look idle or ready.
    """
    users = {allocation.tag: allocation.user for allocation in records.allocations}
    pools_by_tag: dict[str, list[PoolInfo]] = {}
    for pool in pools:
        name, _, tag = pool.name.rpartition("/")
        if name == records.name and tag in users and pool.user == users[tag]:
            pools_by_tag.setdefault(tag, []).append(pool)
    return pools_by_tag


class Records:
    """Reads and writes the allocator table named `table`.

    Anyone who can change its rows can run commands as the agent's system user.
    """

    def __init__(self, client: Client, table: str = ALLOCATORS) -> None:
        """Raise InvalidArgument unless `table` is a protected name, which wildcard grants do not cover."""
        if not is_protected(table):
            raise InvalidArgument(
                f"{shown(table)} cannot be the name of an allocator table: users with the role manager could change "
                "it, and so run commands as the agent's user",
                f"use {ALLOCATORS}, or a name such as {ALLOCATORS}.gpu",
            )
        self.client = client
        self.table = client.table(table)

    # -- operations of users ---------------------------------------------------------------------------------------

    def add(self, name: str, settings: Allocator, replace: bool = False) -> None:
        """Store an allocator. Raise AlreadyExists if the name is taken and `replace` is false."""
        self.client.create_table(self.table.name, exist_ok=True)
        if not replace and self.table.get(f"allocators/{check_allocator_name(name)}"):
            raise AlreadyExists(f"there is an allocator {name}", "choose another name, or change it with --replace")
        self.table.put(f"allocators/{name}", settings.to_row())

    def names(self) -> list[str]:
        """Return the names of all allocators, or [] if the table does not exist yet."""
        try:
            return [row.key.partition("/")[2] for row in self.table.scan("allocators/")]
        except NotFound:
            return []

    def get(self, name: str) -> AllocatorRecords:
        """Return an allocator's stored settings, allocations and learned state.

        Raise NotFound if the allocator does not exist, and InvalidArgument if its settings are invalid.
        """
        settings_row = learned_row = None
        with suppress(NotFound):  # The table does not exist until the first allocator is added.
            settings_row, learned_row = self.table.get_many(
                [f"allocators/{check_allocator_name(name)}", f"learned/{name}"]
            )
        if settings_row is None:
            raise NotFound(f"there is no allocator {name}", "`penstock alloc list` shows their names")

        try:
            allocator = Allocator.from_row(settings_row.value)
        except TypeError as error:
            raise InvalidArgument(
                f"the row allocators/{name} of the table {self.table.name} does not hold valid allocator settings",
                f"delete it: penstock table delete {self.table.name} allocators/{name}",
            ) from error

        learned_state = Learned() if learned_row is None else Learned.from_row(learned_row.value)
        # If the user has resumed the allocator since, forget what the agent has learned, such as earlier failures.
        if learned_state.resumed_ms != allocator.resumed_ms:
            learned_state = Learned(resumed_ms=allocator.resumed_ms)
        allocations = (Allocation.from_row(row.value) for row in self.table.scan(f"allocations/{name}/"))
        return AllocatorRecords(name, allocator, learned_state, tuple(allocations))

    def output(self, name: str, tag: str) -> str | None:
        row = self.table.get(f"output/{name}/{tag}")
        return None if row is None else str(row.value)

    def agent(self, now_ms: int) -> tuple[dict[str, Any], bool]:
        """Return the status row of the most recent agent, and whether an agent is running."""
        row = self.table.get(AGENT)
        status = {} if row is None else dict(row.value)
        has_run_recently = bool(status) and status["is_called"] and now_ms - status["at_ms"] < PERIODIC_AGENT_MS
        return status, has_run_recently or any(True for _ in self.table.scan(f"{AGENT}/"))

    def observe(
        self, records: AllocatorRecords, now_ms: int, listing: Mapping[str, Listed] | None = None
    ) -> Observation:
        """Return the broker's current view of an allocator's pools and of the jobs in its queues."""
        return Observation(now_ms, listing, pools_of(records, self.client.pools()), self.demand(records.settings))

    def demand(self, allocator: Allocator) -> list[KindDemand]:
        """Return the job counts of an allocator's queues, by task and resource needs. Deleted queues are skipped."""
        kinds: list[KindDemand] = []
        for queue in allocator.queue_names:
            with suppress(NotFound):
                kinds += self.client.demand(queue)
        return kinds

    # -- operations of the agent -----------------------------------------------------------------------------------

    def write(self, lock: Lock, before: AllocatorRecords, learned: Learned, allocations: Iterable[Allocation]) -> None:
        """Write the records that differ from `before`. Raise Conflict if another agent holds the lock."""
        stored = {allocation.tag: allocation for allocation in before.allocations}
        changed = [allocation for allocation in allocations if stored.get(allocation.tag) != allocation]
        rows = [(f"allocations/{before.name}/{allocation.tag}", allocation.to_row()) for allocation in changed]
        rows += [(f"learned/{before.name}", learned.to_row())] if learned != before.learned else []
        for first in range(0, len(rows), CHANGES_MAX):
            with self._transaction(lock) as transaction:
                for key, row in rows[first : first + CHANGES_MAX]:
                    transaction.put(self.table.name, key, row)

    def put(self, lock: Lock, key: str, value: Any) -> None:
        with self._transaction(lock) as transaction:
            transaction.put(self.table.name, key, value)

    def forget(self, lock: Lock, name: str, allocations: Sequence[Allocation]) -> None:
        for allocation in allocations:
            with self._transaction(lock) as transaction:
                transaction.delete(self.table.name, f"allocations/{name}/{allocation.tag}")
                transaction.delete(self.table.name, f"output/{name}/{allocation.tag}")

    def remove(self, lock: Lock, records: AllocatorRecords) -> None:
        """Delete an allocator that has no running allocations left."""
        self.forget(lock, records.name, records.allocations)
        key = f"allocators/{records.name}"
        with self._transaction(lock) as transaction:
            row = transaction.get(self.table.name, key)
            # Keep the allocator if it has been added again in the meantime.
            if row is not None and Allocator.from_row(row.value) == records.settings:
                transaction.delete(self.table.name, f"learned/{records.name}")
                transaction.delete(self.table.name, key)

    def _transaction(self, lock: Lock) -> Transaction:
        transaction = self.client.transaction()
        transaction.expect(lock)
        return transaction
