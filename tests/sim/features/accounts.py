"""Tables and transactions: money moves between rows and messages, and neither appears nor vanishes.

What is under way in messages is counted in a row, too, so the rows of one moment always add up to nothing. Some orders
are sent again by others, under the same id. Guests are rows that end with a lease, or with their time to live.
"""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import msgpack

from penstock.client.session.request import Request
from penstock.peers import commands as cmd
from penstock.protocol.wire import pack_payload, unpack_payload

from ..clients import Client
from ..consumers import LATER_MS, Asker, LeaseConsumer, Sender
from ..ledger import Ledger, TablePage
from .feature import Feature, queue

ACCOUNTS, GUESTS, TRANSFERS = "accounts", "guests", "transfers"
NAMES = ("ana", "bob", "eve")
UNDER_WAY = "under way"
ORDERS = 30
DEBT_MAX = 50
TTL_MS = 700

if TYPE_CHECKING:
    from ..world import World


class Payer(Sender):
    """Takes money out of an account and sends it on its way. Several of them give the same order."""

    def send(self) -> None:
        amount, order = self.random.randrange(1, 20), self.random.randrange(ORDERS)
        payer, payee = self.random.sample(NAMES, 2)
        args: dict[str, Any] = {
            "add": [
                [ACCOUNTS, payer, -amount, -DEBT_MAX, None],
                [ACCOUNTS, UNDER_WAY, amount, None, None],
            ],
            "send": [[TRANSFERS, 1, {}]],
        }
        if self.random.random() < 0.5:
            args |= {"add": [*args["add"], [GUESTS, f"order {order}", 1, None, None]], "once": f"order {order}"}
        self.do("transact", args, payload=pack_payload([f"{payee}|{amount}".encode()]))


class Payee(LeaseConsumer):
    """Settles a message and credits the account in one step."""

    queues = (TRANSFERS,)

    def settle(self, plan: dict[str, Any], args: dict[str, Any]) -> None:
        if plan["op"] != "ack":
            super().settle(plan, args)
            return
        sums: Counter[str] = Counter()
        for id in plan["ids"]:
            payee, amount = id.split("|")
            sums[payee] += int(amount)
            sums[UNDER_WAY] -= int(amount)
        credit = [[ACCOUNTS, name, amount, None, None] for name, amount in sums.items()]
        self.do("transact", {"ack": [[args["lease"], args["ranges"]]], "add": credit}, payload=pack_payload([]))


class Guest(Asker):
    """Gets leases without messages, and binds a row to each; or writes one that expires by itself."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self._count = 0
        self._due_ms = 0
        self._holds: list[tuple[int, int]] = []  # (lease, epoch of the session)

    def act(self, now_ms: int) -> int:
        mine = [lease for lease, epoch in self._holds if epoch == self.session.epoch]
        if self.world.is_ending:
            for lease in mine:
                self.ask("release", {"lease": lease}, lambda request: None)
            self._holds = []
            return now_ms + 100
        if self.under_way < 3 and now_ms >= self._due_ms:
            self._due_ms = self.soon_ms(now_ms)
            match self.random.randrange(6):
                case 0 | 1:
                    lease_ms = self.random.choice((150, 800, 20_000))
                    self.ask("hold", {"lease_ms": lease_ms}, self._held)
                case 2 if mine:
                    self.ask("extend", {"leases": mine[-1:], "lease_ms": 1000}, lambda request: None)
                case 3 if mine:
                    self.ask("release", {"lease": self.random.choice(mine)}, lambda request: None)
                case 4:
                    self._write(None, TTL_MS)
        return max(self._due_ms, now_ms + 1) if self.under_way < 3 else LATER_MS

    def _held(self, request: Request) -> None:
        if request.error is None:
            self._holds.append((request.body["lease"], self.session.epoch))
            self._write(request.body["lease"], None)

    def _write(self, lease: int | None, ttl_ms: int | None) -> None:
        self._count += 1
        put = [GUESTS, f"{self.name}.{self._count}", 0, ttl_ms, lease]
        self.do("transact", {"put": [put]}, payload=pack_payload([msgpack.packb(1)]))


class Auditor(Client):
    """Reads both tables at one moment, again and again. In the end no money is under way, and no guest is left."""

    is_replaceable = False
    is_ready = False

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self._due_ms = 0

    def act(self, now_ms: int) -> int:
        if not self.under_way and now_ms >= self._due_ms:
            self._due_ms = now_ms + self.random.randrange(1, 2 * self.world.pace_ms)
            self.look()
        return max(self._due_ms, now_ms + 1) if not self.under_way else LATER_MS

    def look(self) -> None:
        table = self.random.choice((ACCOUNTS, GUESTS))
        self.ask("rows_scan", {"table": table}, lambda request: self.saw(table, request))

    def saw(self, table: str, request: Request) -> None:
        if request.error is None:
            rows = _rows([(key, version) for key, version, *_ in request.body["items"]], request.data)
            self.found(table, request.body["at"], rows)

    def found(self, table: str, at: int, rows: dict[str, tuple[int, int]]) -> None:
        self.world.ledger.pages.append(TablePage(self.name, table, at, rows))
        if self.world.is_ending and table == ACCOUNTS:
            self.is_ready = not rows.get(UNDER_WAY, (0, 0))[0]


class Follower(Auditor):
    """Keeps a copy of the accounts by asking for what has changed."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self._rows: dict[str, tuple[int, int]] = {}
        self._after = -1  # the copy is as of this log entry; -1: there is none

    def look(self) -> None:
        if self._after < 0:
            self.ask("rows_scan", {"table": ACCOUNTS}, lambda request: self.saw(ACCOUNTS, request))
        else:
            args = {"table": ACCOUNTS, "after": self._after, "wait_ms": 300}
            self.ask("rows_changes", args, self._changed)

    def found(self, table: str, at: int, rows: dict[str, tuple[int, int]]) -> None:
        super().found(table, at, rows)
        self._rows, self._after = rows, at

    def _changed(self, request: Request) -> None:
        if request.error is not None:
            return
        if request.body["reset"]:
            self._after = -1
            return
        there = [(key, row[0]) for key, _, row in request.body["changes"] if row is not None]
        self.found(ACCOUNTS, request.body["next"], self._rows | _rows(there, request.data))


class Guestbook(Auditor):
    """Waits until all guests have left."""

    def look(self) -> None:
        self.ask("rows_scan", {"table": GUESTS}, lambda request: self.saw(GUESTS, request))

    def found(self, table: str, at: int, rows: dict[str, tuple[int, int]]) -> None:
        super().found(table, at, rows)
        self.is_ready = self.world.is_ending and not _guests(rows)


def _rows(items: list[tuple[str, int]], data: bytes | None) -> dict[str, tuple[int, int]]:
    """By key: (value, version)."""
    values = unpack_payload(data)[0] if data is not None else []
    return {key: (msgpack.unpackb(value), version) for (key, version), value in zip(items, values, strict=True)}


def _guests(rows: dict[str, tuple[int, int]]) -> dict[str, int]:
    """The versions of the rows that have an end."""
    return {key: version for key, (_, version) in rows.items() if not key.startswith("order ")}


def judge(ledger: Ledger) -> Iterator[str]:
    ends = _ends(ledger)
    written = {asked.args["put"][0][1]: asked.index for asked in ledger.done("transact") if "put" in asked.args}
    for page in ledger.pages:
        if page.table == ACCOUNTS:
            values = {key: value for key, (value, _) in page.rows.items()}
            if total := sum(values.values()):
                yield f"{page.actor} read {values} at {page.at}, which is {total} too much"
            if values.get(UNDER_WAY, 0) < 0 or min(values.values(), default=0) < -DEBT_MAX:
                yield f"{page.actor} read {values} at {page.at}, and one of them is too low"
            continue
        for key, (value, _) in page.rows.items():
            if value != 1:
                yield f"{key} was carried out {value} times, as {page.actor} read at {page.at}"
        there = _guests(page.rows)
        for key, version in there.items():
            if ends.get(version, LATER_MS) <= page.at:
                yield f"{key} of {version} had ended at {ends[version]}, and {page.actor} read it at {page.at}"
        for key, version in written.items():
            if version <= page.at < ends.get(version, LATER_MS) and key not in there and not _has_ttl(ledger, version):
                yield f"{key} of {version} was not there when {page.actor} read at {page.at}"


def _has_ttl(ledger: Ledger, version: int) -> bool:
    return ledger.entries[version - 1].command.puts[0][3] is not None


def _ends(ledger: Ledger) -> dict[int, int]:
    """By the log entry that has written a guest: the first one behind which its row must be gone."""
    holds: dict[int, tuple[int, int]] = {}  # lease: (session, when it ends)
    bound: dict[int, list[int]] = {}  # lease: the entries that wrote its rows
    brief: list[tuple[int, int]] = []  # (when it ends, the entry that wrote it)
    ends: dict[int, int] = {}
    seen: set[tuple[int, int]] = set()
    for entry in ledger.entries:
        command, at = entry.command, entry.index
        for due in [due for due in brief if due[0] <= entry.stamp_ms]:
            brief.remove(due)
            ends[due[1]] = at
        if entry.sequence > 0 and (entry.session, entry.sequence) in seen:
            continue
        seen.add((entry.session, entry.sequence))
        over: list[int] = []
        match command:
            case cmd.Hold():
                holds[at] = entry.session, entry.stamp_ms + command.lease_ms
            case cmd.Extend():
                mine = [lease for lease in command.leases if holds.get(lease, (0,))[0] == entry.session]
                holds |= dict.fromkeys(mine, (entry.session, entry.stamp_ms + command.lease_ms))
            case cmd.Release():
                over = [command.lease] if holds.get(command.lease, (0,))[0] == entry.session else []
            case cmd.ExpireLease():
                is_over = holds.get(command.lease, (0, -1))[1] == command.ends_ms <= entry.stamp_ms
                over = [command.lease] if is_over else []
            case cmd.EndSession() | cmd.EndLeases():
                over = [lease for lease, (session, _) in holds.items() if session == command.session]
            case cmd.Transact() if command.puts:
                _, _, _, ttl_ms, lease = command.puts[0]
                if lease in holds:
                    bound.setdefault(lease, []).append(at)
                elif lease is None:
                    brief.append((entry.stamp_ms + ttl_ms, at))
        for lease in over:
            del holds[lease]
            ends |= dict.fromkeys(bound.pop(lease, ()), at)
    return ends


ACCOUNTING = Feature(
    "accounts",
    (
        queue(TRANSFERS, max_failures=None, max_messages=12),
        ("create", {"name": ACCOUNTS, "kind": "table"}),
        ("create", {"name": GUESTS, "kind": "table"}),
    ),
    (Payer, Payer, Payee, Guest, Guest, Auditor, Follower, Guestbook),
    judge,
)
