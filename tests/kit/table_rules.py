"""What the two models are asked about tables; see test_model_property.py, whose machine has these rules, too."""

from typing import Any

import msgpack

from kit.job_rules import EACH, JobRules, picks
from kit.naive_tables import NaiveTables, size_of
from kit.random_steps import always, lists, one_of, step, tuples
from penstock.broker.rows.cells import BOUND, ROW, ROW_EXPIRY, TABLE
from penstock.broker.tables.table import ONCE
from penstock.peers import commands as cmd
from penstock.protocol.wire import pack_payload

TABLES = {"rows": {}, "few": {"max_rows": 3}, "brief": {"ttl_ms": 30}}
KEYS = ("a", "a/1", "a/2", "b", "ä", "c")
places = tuples(one_of(*TABLES), one_of(*KEYS), picks)


class TableRules(JobRules):
    """Steps that change tables, and what must hold about them."""

    naive: NaiveTables
    all_leases: list[int]
    now_ms: int
    disk: Any
    name: Any
    settle: Any

    def make_tables(self) -> None:
        for name in TABLES:
            self.table(0, 0, name, "create")

    @step(who=picks, at=picks, name=one_of(*TABLES), verb=one_of("create", "create", "delete", "purge"))
    def table(self, who: int, at: int, name: str, verb: str) -> None:
        session = self.session(who)
        if verb == "create":
            command = cmd.Create(name, "table", TABLES[name])
            self.both(session, command, lambda: self.naive.create_table(name, TABLES[name]))
        elif verb == "delete" and at % 3 == 0:
            self.both(session, cmd.Delete(name), lambda: self.naive.delete_table(name))
        elif verb == "purge":
            answer, count = self.both(session, cmd.Purge(name), lambda: self.naive.purge_table(name))
            assert count is None or answer.body == {"purged": count}

    def version(self, name: str, key: str, pick: int) -> int | None:
        """Mostly one that fits."""
        self.naive.end_rows()
        row = self.naive.seen(name, key) if name in self.naive.tables else None
        there = 0 if row is None else row.version
        return (None, there, there, there, -1 if there else 0, 0, -1, 7)[pick % 8]

    def put_args(self, session: int, name: str, key: str, pick: int) -> tuple[Any, ...]:
        """One row to write, as `NaiveTables.transact` has it."""
        self.naive.now_ms = self.now_ms
        mine = [lease for lease in (*self.naive.holds, *self.naive.leases) if self.naive.session_of(lease) == session]
        lease = mine[pick % len(mine)] if mine and pick % 3 == 0 else 999_999 if pick % 40 == 1 else None
        value = "text" if pick % 7 == 0 else pick % 100
        return name, key, self.version(name, key, pick >> 3), (None, None, None, 20)[pick % 4], lease, value

    @step(
        who=picks, at=picks, rows=lists(places, 0, 4), expected=lists(places, 0, 1), verb=one_of("", "ack", "complete"),
        send=picks, once=one_of("", "", "", "one", "two", "three"),
    )  # fmt: skip
    def transact(
        self, who: int, at: int, rows: list[Any], expected: list[Any], verb: str, send: int, once: str
    ) -> None:
        self.sweep()
        lease = self.lease(at, at % 20 == 0)
        session = self.holder(lease, who, False)
        self.naive.now_ms = self.now_ms
        puts, removes, adds = [], [], []
        for name, key, pick in {(name, key): (name, key, pick) for name, key, pick in rows}.values():
            if pick % 3 == 0:
                puts.append(self.put_args(session, name, key, pick // 3))
            elif pick % 3 == 1:
                adds.append((name, key, pick % 9 - 4, (None, 0)[pick % 2], (None, None, 90)[pick % 5 % 3]))
            else:
                removes.append((name, key, self.version(name, key, pick)))
        expects = [(name, key, self.version(name, key, pick) or 0) for name, key, pick in expected]
        held = self.naive.held(lease)
        settle = (verb, lease, ((held[0], 1),)) if verb and held else None
        batch = (self.name(send, send % 16 == 0), 1 + send % 2, EACH) if send % 2 else None
        results = 1 if settle and verb == "complete" else 0
        command = cmd.Transact(
            tuple(cmd.Expect(*it) for it in expects), tuple(cmd.Put(*it[:5]) for it in puts),
            tuple(cmd.Remove(*it) for it in removes), tuple(cmd.Add(*it) for it in adds),
            (settle[1:],) if settle and not results else (),  # type: ignore[arg-type]
            ((*settle[1:], 1),) if settle and results else (),  # type: ignore[arg-type]
            (cmd.AppendMessages(batch[0], batch[1], batch[1] * EACH, True),) if batch else (),
        )  # fmt: skip
        bodies = [msgpack.packb(put[5]) for put in puts] + [b"r"] * results + [b"m"] * (batch[1] if batch else 0)

        def wanted() -> Any:
            made = lambda: self.naive.transact(session, expects, puts, removes, adds, settle, batch)  # noqa: E731
            return self.naive.once(once, command, payload, made) if once else made()

        payload = pack_payload(bodies)
        answer, body = self.both(session, command, wanted, payload, once)
        assert body is None or answer.body == body

    @step(name=one_of(*TABLES), keys=lists(one_of(*KEYS), 1, 4))
    def expire_rows(self, name: str, keys: list[str]) -> None:
        table = self.model.state.tables.get(name)
        if table is not None:
            overdue = {key for key, row in self.naive.tables[name].rows.items() if 0 < row.expires_ms <= self.now_ms}
            assert set(table.find_overdue(self.now_ms)) == overdue
            assert overdue or all(table.due_ms <= row.expires_ms for _, row in table.all_rows() if row.expires_ms)
            command = cmd.ExpireRows(table.id, tuple(keys))
            self.both(0, command, lambda: self.naive.expire_rows(name, tuple(keys)))

    @step(
        who=picks, at=picks, verb=one_of("hold", "hold", "bind", "extend", "release", "expire"),
        lease_ms=one_of(1, 30, 1000),
    )  # fmt: skip
    def hold(self, who: int, at: int, verb: str, lease_ms: int) -> None:
        holds, session = sorted(self.naive.holds), self.session(who)
        if verb == "hold" or not holds:
            self.both(session, cmd.Hold(lease_ms), lambda: self.naive.hold(session, lease_ms))
            self.all_leases.append(len(self.entries))
            return
        lease = holds[at % len(holds)]
        holder, ends_ms = self.naive.holds[lease]
        if verb == "bind":
            holder, name = holder if at % 5 else session, self.name(at, at % 2 == 0)
            command = cmd.CreateBound(name, {}, lease)
            self.both(holder, command, lambda: self.naive.create_bound(holder, name, lease))
        elif verb == "extend":
            self.both(holder, cmd.Extend((lease,), lease_ms), lambda: self.naive.extend(holder, (lease,), lease_ms))
        elif verb == "release":
            self.both(holder, cmd.Release(lease, None), lambda: self.naive.release(holder, lease, None))
        else:
            self.now_ms = max(self.now_ms, ends_ms - at % 2)
            self.both(0, cmd.ExpireLease(lease, ends_ms), lambda: self.naive.expire(lease, ends_ms))

    @always
    def the_same_rows(self) -> None:
        state = self.model.state
        self.naive.end_rows()
        assert state.tables.keys() - {ONCE} == self.naive.tables.keys()
        for name, plain in self.naive.tables.items():
            table = state.tables[name]
            rows = {key: row._replace(value=msgpack.unpackb(row.value)) for key, row in table.all_rows()}
            assert rows == plain.rows, name
            assert [*rows] == sorted(rows, key=str.encode)
            assert (table.rows, table.bytes) == (len(rows), size_of(plain.rows))
        assert {lease: tuple(hold) for (lease,), hold in state.holds.values.items()} == self.naive.holds

    def the_disk_has_the_rows_and_no_others(self) -> None:
        """After a checkpoint, when nothing is left to sweep."""
        state, cells = self.model.state, self.disk.tables["cells"]
        assert {key[1:] for key in cells if key[:1] == TABLE} == {id.to_bytes(4, "big") for id in state.tables_by_id}
        found = [(table, *item) for table in state.tables.values() for item in table.all_rows()]
        ids = {table.id: table.id.to_bytes(4, "big") for table in state.tables.values()}
        assert {key for key in cells if key[:1] == ROW} == {ROW + ids[it.id] + key.encode() for it, key, _ in found}
        assert {key for key in cells if key[:1] == ROW_EXPIRY} == {
            ROW_EXPIRY + ids[it.id] + row.expires_ms.to_bytes(8, "big") + key.encode()
            for it, key, row in found
            if row.expires_ms
        }
        bound = {
            BOUND + row.lease.to_bytes(8, "big") + ids[it.id] + key.encode() for it, key, row in found if row.lease
        }
        there = {key for key in cells if key[:1] == BOUND}
        assert bound <= there
        assert {int.from_bytes(key[9:13], "big") for key in there - bound}.isdisjoint(ids), "only of deleted tables"


def tables_of(state: Any) -> list[Any]:
    """Everything about tables that a refusal may not change."""
    known = [[table.pack(), table.all_rows()] for _, table in sorted(state.tables_by_id.items())]
    return [known, state.holds.pack(), sorted((lease, sorted(rows)) for lease, rows in state.bound.items())]
