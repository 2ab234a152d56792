"""Tables and transactions of the naive model: a table is a dict, and a row that ends with a lease is looked for."""

from typing import Any, NamedTuple

import msgpack

from kit.naive import Message, Refused
from kit.naive_jobs import NaiveJobs, Ranges

ONCE_MS = 86_400_000


class NaiveRow(NamedTuple):
    """`version`, `created`: the log entries that have changed and created the row."""

    value: Any
    version: int
    created: int
    expires_ms: int
    lease: int


class NaiveTable:
    def __init__(self, options: dict[str, Any]) -> None:
        self.max_rows = options.get("max_rows")
        self.ttl_ms = options.get("ttl_ms")
        self.rows: dict[str, NaiveRow] = {}


class NaiveTables(NaiveJobs):
    """Jobs, tables, leases without messages, and answers that are kept."""

    def __init__(self, forget_max: int) -> None:
        super().__init__(forget_max)
        self.tables: dict[str, NaiveTable] = {}
        self.holds: dict[int, tuple[int, int]] = {}  # lease: (session, when it ends)
        self.bound: dict[str, int] = {}  # queue: the lease with which it ends
        self.answers: dict[str, tuple[Any, Any, int]] = {}  # by `once`: (request, answer, when it is forgotten)

    def table(self, name: str) -> NaiveTable:
        if name in self.queues:
            raise Refused("InvalidArgument")
        if name not in self.tables:
            raise Refused("NotFound")
        return self.tables[name]

    def create_table(self, name: str, options: dict[str, Any]) -> None:
        if name in self.tables or name in self.queues:
            raise Refused("AlreadyExists")
        self.tables[name] = NaiveTable(options)

    def delete_table(self, name: str) -> None:
        if name not in self.tables:
            raise Refused("NotFound")
        del self.tables[name]

    def purge_table(self, name: str) -> int:
        if name not in self.tables:
            raise Refused("NotFound")
        count = len(self.tables[name].rows)
        self.tables[name].rows = {}
        return count

    def end_rows(self) -> None:
        """Delete the rows whose lease has ended."""
        for table in self.tables.values():
            gone = [k for k, row in table.rows.items() if row.lease and self.session_of(row.lease) is None]
            for key in gone:
                del table.rows[key]

    def session_of(self, lease: int) -> int | None:
        if lease in self.holds:
            return self.holds[lease][0]
        return self.leases[lease].session if lease in self.leases else None

    # -- transactions -------------------------------------------------------------------------------------------------

    def seen(self, name: str, key: str) -> NaiveRow | None:
        row = self.table(name).rows.get(key)
        return None if row is None or 0 < row.expires_ms <= self.now_ms else row

    def _expect(self, name: str, key: str, version: int | None) -> NaiveRow | None:
        row = self.seen(name, key)
        there = 0 if row is None else row.version
        if not (version is None or version == there or (version == -1 and row)):
            raise Refused("Conflict")
        return row

    def transact(
        self, session: int, expects: Any, puts: Any, removes: Any, adds: Any, settle: tuple[str, int, Ranges] | None,
        send: tuple[str, int, int] | None,
    ) -> dict[str, Any]:  # fmt: skip
        """`puts`: (table, key, version, ttl, lease, value). Everything is checked before anything is changed."""
        self.end_rows()
        for expect in expects:
            self._expect(*expect)
        after = {name: dict(table.rows) for name, table in self.tables.items()}
        sums = []
        for name, key, version, ttl_ms, lease, value in puts:
            row = self._expect(name, key, version)
            ttl_ms = self.tables[name].ttl_ms if ttl_ms is None else ttl_ms
            expires_ms = 0 if ttl_ms is None else self.now_ms + ttl_ms
            after[name][key] = NaiveRow(value, self.index, row.created if row else self.index, expires_ms, lease or 0)
        for name, key, amount, low, high in adds:
            row = self._expect(name, key, None)
            if row is not None and type(row.value) is not int:
                raise Refused("InvalidArgument")
            total = amount + (row.value if row else 0)
            if (low is not None and total < low) or (high is not None and total > high):
                raise Refused("Conflict")
            ttl_ms = self.tables[name].ttl_ms
            fresh = NaiveRow(total, self.index, self.index, 0 if ttl_ms is None else self.now_ms + ttl_ms, 0)
            after[name][key] = fresh if row is None else row._replace(value=total, version=self.index)
            sums.append(total)
        for name, key, version in removes:
            self._expect(name, key, version)
            after[name].pop(key, None)
        if any(lease is not None and self.session_of(lease) != session for *_, lease, _ in puts):
            raise Refused("LeaseLost")
        for name, table in self.tables.items():
            if table.max_rows is not None and len(after[name]) > max(table.max_rows, len(table.rows)):
                raise Refused("QueueFull")
        offsets = self._messages(session, len(puts), settle, send)
        for name, table in self.tables.items():
            table.rows = after[name]
        self.end_rows()
        return {"version": self.index, "sums": sums, "offsets": offsets}

    def _messages(
        self, session: int, start: int, settle: tuple[str, int, Ranges] | None, send: tuple[str, int, int] | None
    ) -> list[int]:
        if settle is not None:
            verb, lease, ranges = settle
            known = self.leases.get(lease)
            if known is not None and known.session == session and verb == "complete" and known.queue.kind != "queue":
                raise Refused("InvalidArgument")
            wanted = [offset for first, count in ranges for offset in range(first, first + count)]
            if known is None or known.session != session or not set(wanted) <= set(self.held(lease)):
                raise Refused("LeaseLost")
            start += len(wanted) if verb == "complete" else 0
        if send is not None:
            self._can_have_room(self.queue(send[0]), send[1], send[1] * send[2])
        if settle is not None:
            (self.ack if settle[0] == "ack" else self.complete)(session, *settle[1:])
        if send is None:
            return []
        name, count, each = send
        queue = self.queue(name)
        self._room(queue, count, count * each)
        self._batches += 1
        first = queue.next
        for at in range(count):
            token = self.index, start + at
            queue.add(Message(queue.next, token, each, self.now_ms, self._batches, submitter=self.names[session]))
        return [first]

    def expire_rows(self, name: str, keys: tuple[str, ...]) -> None:
        for key in keys:
            if name in self.tables and key in self.tables[name].rows and self.seen(name, key) is None:
                del self.tables[name].rows[key]

    def once(self, id: str, command: Any, payload: bytes, answer: Any) -> Any:
        """What a request with this id is told. `answer`: carries it out."""
        known = self.answers.get(id)
        if known is None or known[2] <= self.now_ms:
            self.answers[id] = (command, payload), answer(), self.now_ms + ONCE_MS
            return self.answers[id][1]
        if type(known[0][0]) is not type(command):
            raise Refused("InvalidArgument")
        return known[1] | {"repeated": True} | ({} if known[0] == (command, payload) else {"differs": True})

    # -- leases without messages --------------------------------------------------------------------------------------

    def hold(self, session: int, lease_ms: int) -> None:
        self.holds[self.index] = session, self.now_ms + lease_ms

    def create_bound(self, session: int, name: str, lease: int) -> None:
        if lease not in self.holds or self.holds[lease][0] != session:
            raise Refused("LeaseLost")
        if self.bound.pop(name, None) is None:
            self.create(name, "queue", {})
        self.bound[name] = lease

    def delete(self, name: str) -> None:
        super().delete(name)
        self.bound.pop(name, None)

    def _delete_bound(self) -> None:
        for name, lease in sorted(self.bound.items(), key=lambda item: item[1]):
            if lease not in self.holds:
                self.delete(name)

    def release(self, session: int, lease_id: int, ranges: Ranges | None) -> None:
        if lease_id in self.holds and self.holds[lease_id][0] == session:
            del self.holds[lease_id]
            self._delete_bound()
        else:
            super().release(session, lease_id, ranges)

    def extend(self, session: int, lease_ids: tuple[int, ...], lease_ms: int) -> list[int]:
        mine = {lease for lease in lease_ids if lease in self.holds and self.holds[lease][0] == session}
        self.holds |= dict.fromkeys(mine, (session, self.now_ms + lease_ms))
        return super().extend(session, tuple(lease for lease in lease_ids if lease not in mine), lease_ms)

    def expire(self, lease_id: int, ends_ms: int) -> None:
        if lease_id in self.holds and self.holds[lease_id][1] == ends_ms <= self.now_ms:
            del self.holds[lease_id]
            self._delete_bound()
        super().expire(lease_id, ends_ms)

    def end_leases(self, session: int) -> None:
        super().end_leases(session)
        self._end_holds(session)

    def end_session(self, session: int, expired: bool) -> None:
        super().end_session(session, expired)
        self._end_holds(session)

    def _end_holds(self, session: int) -> None:
        self.holds = {lease: hold for lease, hold in self.holds.items() if hold[0] != session}
        self._delete_bound()


def size_of(rows: dict[str, NaiveRow]) -> int:
    return sum(len(key.encode()) + len(msgpack.packb(row.value)) for key, row in rows.items())
