"""Tables and transactions: what a node does with the requests about them, also after a restart."""

import random
from itertools import pairwise
from pathlib import Path
from typing import Any

import msgpack
import pytest
from kit.world import Client, Reply, World

from penstock.broker.node import housekeeping
from penstock.broker.node.turn_context import Limits
from penstock.broker.rows.cells import ROW
from penstock.broker.rows.row_store import END
from penstock.broker.storage.store import Store
from penstock.broker.tables import changes
from penstock.protocol import wire


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture
def client(world: World) -> Client:
    client = Client(world, "client")
    client.do("create", name="stock", kind="table")
    return client


def packed(value: Any) -> bytes:
    return bytes(msgpack.packb(value))


def put(client: Client, table: str, rows: dict[str, Any], version: int | None = None, **more: Any) -> Reply:
    """Write some rows in one transaction."""
    values = [packed(value) for value in rows.values()]
    args = [[table, key, version, more.get("ttl_ms"), more.get("lease")] for key in rows]
    return client.do("transact", wire.pack_payload(values), put=args)


def transact(client: Client, **changes: Any) -> Reply:
    """A transaction without bodies."""
    return client.do("transact", wire.pack_payload([]), **changes)


def get(client: Client, table: str, *keys: str) -> list[Any]:
    """The values of these rows; None for those that do not exist."""
    reply = client.do("rows_get", rows=[[table, key] for key in keys])
    values = iter(reply.bodies)
    return [None if row is None else msgpack.unpackb(next(values)) for row in reply.ok["rows"]]


def keys_of(client: Client, table: str, **args: Any) -> list[str]:
    return [item[0] for item in client.do("rows_scan", table=table, **args).ok["items"]]


def test_rows_have_values_and_versions(client: Client) -> None:
    first = put(client, "stock", {"pizza": 10, "pasta": 5}).ok["version"]
    second = put(client, "stock", {"pizza": 12}).ok["version"]
    reply = client.do("rows_get", rows=[["stock", "pizza"], ["stock", "pasta"], ["stock", "soup"]])
    assert reply.ok["rows"] == ((second, first, None), (first, first, None), None)
    assert [msgpack.unpackb(body) for body in reply.bodies] == [12, 5]
    assert client.do("describe", name="stock").ok["rows"] == 2


def test_a_row_is_changed_only_if_it_has_the_expected_version(client: Client) -> None:
    version = put(client, "stock", {"pizza": 10}, version=0).ok["version"]
    refused = put(client, "stock", {"pizza": 11}, version=0)
    assert refused.status == "Conflict"
    assert (refused.body["table"], refused.body["key"], refused.body["version"]) == ("stock", "pizza", version)
    assert put(client, "stock", {"pizza": 12}, version=version).status == "ok"
    assert put(client, "stock", {"pasta": 1}, version=-1).status == "Conflict"
    assert get(client, "stock", "pizza", "pasta") == [12, None]


def test_a_sum_stays_within_its_bounds(client: Client) -> None:
    put(client, "stock", {"pizza": 3})
    assert transact(client, add=[["stock", "pizza", -2, 0, None]]).ok["sums"] == (1,)
    refused = transact(client, add=[["stock", "pizza", -2, 0, None]])
    assert refused.status == "Conflict"
    assert "would be -1, below 0" in refused.body["message"]
    assert transact(client, add=[["stock", "new", 5, None, 5]]).ok["sums"] == (5,)
    for value in (packed("ten"), packed(True), packed(1.0), b"", b"\xc1", b"\x01\x02", b"\x92\x01", b"\xd6\xff\xff"):
        client.do("transact", wire.pack_payload([value]), put=[["stock", "text", None, None, None]])
        assert transact(client, add=[["stock", "text", 1, None, None]]).status == "InvalidArgument", value
    assert get(client, "stock", "pizza", "new") == [1, 5]


def test_a_transaction_changes_everything_or_nothing(client: Client) -> None:
    """Rows, a settled message and two published ones."""
    client.do("create", name="orders", kind="queue")
    client.do("create", name="kitchen", kind="queue", options={"max_messages": 2})
    client.append("orders", b"pizza", b"pizza")
    put(client, "stock", {"pizza": 1})
    for expected in ("ok", "Conflict"):
        lease = client.pull("orders").ok["lease"]
        offset = 0 if expected == "ok" else 1
        reply = client.do(
            "transact",
            wire.pack_payload([packed("cooking"), b"result", b"cook", b"serve"]),
            put=[["stock", f"order/{offset}", 0, None, None]],
            add=[["stock", "pizza", -1, 0, None]],
            complete=[[lease, [[offset, 1]]]],
            send=[["kitchen", 2, {"priority": 3}]],
        )
        assert reply.status == expected, reply.body
        assert client.do("job_status", queue="orders", offsets=[offset]).ok["jobs"][0]["status"] == (
            "done" if expected == "ok" else "leased"
        )
    assert reply.body["key"] == "pizza"
    assert client.do("job_result", queue="orders", offset=0).bodies == [b"result"]
    assert client.pull("kitchen", messages=5).bodies == [b"cook", b"serve"]
    assert get(client, "stock", "pizza", "order/0", "order/1") == [0, "cooking", None]


@pytest.mark.parametrize(
    ("wrong", "status"),
    [
        ({"ack": [[10**9, [[0, 1]]]]}, "LeaseLost"),
        ({"send": [["missing", 1, {}]]}, "NotFound"),
        ({"send": [["full", 1, {}]]}, "QueueFull"),
        ({"send": [["queue", 1, {"ids": ["taken"]}]]}, "AlreadyExists"),
        ({"send": [["queue", 1, {"delai": 5}]]}, "InvalidArgument"),
        ({"remove": [["stock", "a", None]]}, "InvalidArgument"),  # `a` is written in the same transaction
        ({"add": [["queue", "a", 1, None, None]]}, "InvalidArgument"),
        ({"add": [["small", "a", 1, None, None], ["small", "b", 1, None, None]]}, "QueueFull"),
        ({"expect": [["stock", "b", -1]]}, "Conflict"),
        ({"expect": [["stock", "b", 0]] * 1_000}, "TooLarge"),
        ({"ack": [[1, [[0, 1]] * 4_000]] * 2}, "TooLarge"),
        ({"add": [["penstock.once", "0/request", 1, None, None]]}, "InvalidArgument"),
    ],
)
def test_rule_34_a_refused_transaction_changes_nothing(client: Client, wrong: dict[str, Any], status: str) -> None:
    client.do("create", name="queue", kind="queue")
    client.do("create", name="full", kind="queue", options={"max_messages": 1})
    client.do("create", name="small", kind="table", options={"max_rows": 1})
    client.append("full", b"")
    client.do("append", wire.pack_payload([b""]), queue="queue", count=1, ids=["taken"])
    bodies = [packed(1), *[b""] * sum(count for _, count, _ in wrong.get("send", ()))]
    reply = client.do("transact", wire.pack_payload(bodies), put=[["stock", "a", None, None, None]], **wrong)
    assert reply.status == status, reply.body
    assert get(client, "stock", "a") == [None]
    assert client.do("describe", name="queue").ok["next"] == 1


def test_a_full_storage_takes_only_transactions_that_free_space(world: World, client: Client) -> None:
    client.do("create", name="queue", kind="queue")
    client.append("queue", b"", b"")
    put(client, "stock", {"a": 1, "b": 1})
    lease = client.pull("queue").ok["lease"]
    world.disk.room = 0
    world.advance(1_000)
    assert put(client, "stock", {"c": 1}).status == "StorageFull"
    assert transact(client, add=[["stock", "a", 1, None, None]]).status == "StorageFull"
    assert transact(client, remove=[["stock", "a", None]], ack=[[lease, [[0, 1]]]]).status == "ok"
    assert get(client, "stock", "a", "b", "c") == [None, 1, None]


def test_rows_are_scanned_in_order(client: Client) -> None:
    put(client, "stock", {f"a/{number:03}": number for number in range(30)} | {"b": 1, "ä": 2})
    assert keys_of(client, "stock", prefix="a/", limit=2) == ["a/000", "a/001"]
    assert keys_of(client, "stock", prefix="a/", after="a/027") == ["a/028", "a/029"]
    assert keys_of(client, "stock", prefix="a/", reverse=True, limit=2) == ["a/029", "a/028"]
    assert keys_of(client, "stock", prefix="a/", reverse=True, after="a/001") == ["a/000"]
    assert keys_of(client, "stock", after="a/029") == ["b", "ä"]
    reply = client.do("rows_scan", table="stock", limit=30, keys_only=True)
    assert reply.ok["more"]
    assert reply.payload is None


def test_rows_expire(world: World, client: Client) -> None:
    put(client, "stock", {"soon": 1}, ttl_ms=10_000)
    world.advance(6_000)  # there was a checkpoint
    put(client, "stock", {"later": 1}, ttl_ms=8_000)
    world.advance(4_000)
    assert get(client, "stock", "soon", "later") == [None, 1]
    world.advance(1_000)
    assert client.do("describe", name="stock").ok["rows"] == 1
    world.advance(5_000)
    assert client.do("describe", name="stock").ok["rows"] == 0


def test_rule_35_rows_end_with_their_lease(world: World, client: Client) -> None:
    """Whether it expires, is released, or its client leaves."""
    other = Client(world, "other")
    leases = [each.do("hold", lease_ms=10_000).ok["lease"] for each in (client, client, other)]
    for holder, lease in zip((client, client, other), leases, strict=True):
        put(holder, "stock", {f"row {lease}": 1}, lease=lease)
    assert put(client, "stock", {"stolen": 1}, lease=leases[2]).status == "LeaseLost"
    names = [f"row {lease}" for lease in leases]
    client.do("release", lease=leases[0])
    assert get(client, "stock", *names) == [None, 1, 1]
    other.do("bye")
    assert get(client, "stock", *names) == [None, 1, None]
    world.advance(6_000)
    client.do("extend", leases=[leases[1]], lease_ms=10_000)
    world.restart(clean=False)
    client = Client(world, "client", client.session)
    world.advance(6_000)
    assert get(client, "stock", *names) == [None, 1, None]
    world.advance(6_000)
    assert get(client, "stock", *names) == [None, None, None]


def queues(client: Client) -> list[str]:
    return [item["name"] for item in client.do("list", kind="queue").ok["items"]]


def test_a_queue_ends_with_its_lease(world: World, client: Client) -> None:
    def create(holder: Client, name: str, lease: int, kind: str = "queue") -> str:
        return holder.do("create", name=name, kind=kind, lease=lease).status

    other = Client(world, "other")
    mine, more, theirs = [each.do("hold", lease_ms=10_000).ok["lease"] for each in (client, client, other)]
    client.do("create", name="kept", kind="queue")
    assert [create(client, "a", mine), create(client, "b", more), create(other, "c", theirs)] == ["ok"] * 3
    assert create(client, "d", theirs) == "LeaseLost"
    assert create(client, "kept", mine) == "AlreadyExists"
    assert create(client, "rows", mine, "table") == "InvalidArgument"
    client.append("a", b"nobody will read it")
    client.append("b", b"somebody will")
    other.pull("a")
    client.do("release", lease=mine)
    assert queues(client) == ["b", "c", "kept"]
    assert create(other, "b", theirs) == "ok"  # it belongs to the other session now, with its message
    client.do("release", lease=more)
    world.restart(clean=True)
    client, other = Client(world, "client", client.session), Client(world, "other", other.session)
    assert queues(client) == ["b", "c", "kept"]
    assert other.pull("b").bodies == [b"somebody will"]
    other.do("delete", name="c")
    world.restart(clean=False)
    client = Client(world, "client", client.session)
    world.advance(11_000)
    assert queues(client) == ["kept"]
    assert not world.node.context.state.bound


def test_a_session_binds_a_thousand_rows_at_most(client: Client) -> None:
    """Its end has to delete all of them in one command."""
    leases = [client.do("hold", lease_ms=10_000).ok["lease"] for _ in range(2)]
    assert put(client, "stock", {f"a{number}": 1 for number in range(999)}, lease=leases[0]).status == "ok"
    assert put(client, "stock", {"b": 1}, lease=leases[1]).status == "ok"
    assert put(client, "stock", {"b": 2, "a1": 2}, lease=leases[1]).status == "LimitReached"
    assert put(client, "stock", {"b": 2}, lease=leases[1]).status == "ok"
    put(client, "stock", {"a1": 2})  # it belongs to no lease any more
    assert put(client, "stock", {"c": 1}, lease=leases[1]).status == "ok"
    assert client.do("create", name="queue", kind="queue", lease=leases[1]).status == "LimitReached"
    client.do("release", lease=leases[0])
    assert client.do("describe", name="stock").ok["rows"] == 3


@pytest.mark.slow
def test_one_turn_deletes_a_bounded_number_of_rows(
    world: World, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether their leases end, their sessions, or their time to live."""
    monkeypatch.setattr(housekeeping, "CHANGES_MAX", 3)
    others = [Client(world, f"other {number}") for number in range(4)]
    for holder in (client, client, client, *others):
        lease = holder.do("hold", lease_ms=90_000 if holder in others else 5_000).ok["lease"]
        put(holder, "stock", {f"{lease}/{number}": 1 for number in range(4)}, lease=lease)
    counts = [world.node.context.state.tables["stock"].rows]
    for _ in range(300):
        world.now_ms += 250
        world.turn()
        counts.append(world.node.context.state.tables["stock"].rows)
    assert counts[-1] == 0
    assert max(before - after for before, after in pairwise(counts)) == 4
    client = Client(world, "client")
    for start in range(0, 4_000, 1_000):
        put(client, "stock", {f"{start + number}": 1 for number in range(1_000)}, ttl_ms=1)
    world.advance(1_100)
    assert world.node.context.state.tables["stock"].rows == 0, "a thousand in each turn, not in each second"


def test_a_row_lives_as_long_as_somebody_works_on_a_job(client: Client) -> None:
    client.do("create", name="jobs", kind="queue")
    client.append("jobs", b"")
    lease = client.pull("jobs").ok["lease"]
    put(client, "stock", {"worker": "me"}, lease=lease)
    assert get(client, "stock", "worker") == ["me"]
    client.do("ack", lease=lease, ranges=[[0, 1]])
    assert get(client, "stock", "worker") == [None]


def test_rule_36_a_watch_gets_the_latest_values(world: World, client: Client) -> None:
    start = put(client, "stock", {"a": 1}).ok["version"]
    watch = Client(world, "watch")
    sequence = watch.ask("rows_changes", table="stock", after=start, wait_ms=60_000)
    other = watch.ask("rows_changes", table="stock", after=start, key="z", wait_ms=60_000)
    put(client, "stock", {"b": 2})
    (reply,) = watch.heard()
    assert reply.sequence == sequence
    assert [key for key, _, row in reply.ok["changes"] if row is not None] == ["b"]
    put(client, "stock", {"b": 3, "c": 4})
    put(client, "stock", {"b": 5})
    transact(client, remove=[["stock", "a", None]])
    reply = watch.do("rows_changes", table="stock", after=reply.ok["next"])
    assert [(key, row is None) for key, _, row in reply.ok["changes"]] == [("c", False), ("b", False), ("a", True)]
    assert [msgpack.unpackb(body) for body in reply.bodies] == [4, 5]
    client.do("purge", name="stock")
    (reply,) = watch.heard()  # of the watch for a single row
    assert reply.sequence == other
    assert reply.ok["reset"]


def test_a_busy_table_does_not_make_the_watch_of_a_quiet_one_begin_anew(
    world: World, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "CHANGES_KEPT", 20)
    client.do("create", name="busy", kind="table")
    start = put(client, "stock", {"a": 1}).ok["version"]
    put(client, "stock", {"b": 1})
    for number in range(100):
        last = put(client, "busy", {f"{number}": 1}).ok["version"]
    reply = client.do("rows_changes", table="stock", after=start).ok
    assert ([key for key, *_ in reply["changes"]], reply["reset"]) == (["b"], False)
    assert client.do("rows_changes", table="busy", after=start).ok["reset"]
    assert [key for key, *_ in client.do("rows_changes", table="busy", after=last - 1).ok["changes"]] == ["99"]
    world.restart(clean=True)
    assert Client(world, "other").do("rows_changes", table="stock", after=start).ok["reset"]


def test_names_of_tables_and_queues_do_not_mix(client: Client) -> None:
    """Result queues and the table of kept answers are made when they are first needed."""
    client.do("create", name="jobs", kind="queue", options={"result_queue": "results"})
    client.append("jobs", b"", b"")
    lease = client.pull("jobs", 2).ok["lease"]
    assert client.do("create", name="results", kind="table").status == "ok"
    done = {"lease": lease, "ranges": [[0, 1]]}
    assert client.do("complete", wire.pack_payload([b"r"]), **done).status == "InvalidArgument"
    assert client.do("transact", wire.pack_payload([b"r"]), complete=[[*done.values()]]).status == "InvalidArgument"
    assert client.do("configure", name="jobs", options={"result_queue": "stock"}).status == "InvalidArgument"
    client.do("configure", name="jobs", options={"result_queue": None})
    assert client.do("complete", wire.pack_payload([b"r"]), **done).status == "ok"
    assert client.do("create", name="jobs.dead", kind="table").status == "InvalidArgument"
    assert client.do("create", name="penstock.once", kind="queue").status == "InvalidArgument"
    client.do("create", name="more", kind="queue", once="request")
    assert client.do("rows_scan", table="penstock.once").status == "InvalidArgument"
    assert client.do("describe", name="penstock.once").ok["rows"] == 1


@pytest.mark.slow
def test_rows_of_megabytes_are_read_a_few_at_a_time(tmp_path: Path) -> None:
    store = Store(tmp_path, 256 << 20)
    world = World(store, Limits(checkpoint_entries=2))
    client = Client(world, "client")
    client.do("create", name="stock", kind="table")
    for number in range(12):
        put(client, "stock", {f"{number:02}": b"x" * 1_000_000})
    assert len(store.rows("cells", ROW, ROW + END, 1_000)) == 5
    found = client.do("rows_scan", table="stock").ok
    assert ([key for key, *_ in found["items"]], found["more"]) == ([f"{number:02}" for number in range(8)], True)
    assert keys_of(client, "stock", reverse=True, after="03") == ["02", "01", "00"]
    store.close()


@pytest.mark.long
@pytest.mark.slow
def test_a_request_with_an_id_is_carried_out_once(world: World, client: Client) -> None:
    """Also if another client repeats it, after a restart."""
    client.do("create", name="queue", kind="queue")
    first = client.do("append", wire.pack_payload([b"x"]), queue="queue", count=1, once="request 1").ok
    world.restart(clean=True)
    other = Client(world, "other")
    again = other.do("append", wire.pack_payload([b"x"]), queue="queue", count=1, once="request 1").ok
    assert again == first | {"repeated": True}
    changed = other.do("append", wire.pack_payload([b"y"]), queue="queue", count=1, once="request 1").ok
    assert changed == first | {"repeated": True, "differs": True}
    assert other.do("answered", once="request 1").ok["answer"] == first
    assert other.do("answered", once="request 2").ok["answer"] is None
    assert transact(other, once="request 1").status == "InvalidArgument"
    assert other.do("describe", name="queue").ok["next"] == 1
    world.advance(86_400_000)
    assert Client(world, "third").do("answered", once="request 1").ok["answer"] is None


@pytest.mark.long
@pytest.mark.slow
def test_tables_agree_with_a_dict(tmp_path: Path) -> None:
    """Random changes, checkpoints and restarts, on a real store."""
    dice, expected = random.Random(1), dict[str, int]()
    store = Store(tmp_path, 64 << 20)

    def reopen() -> Store:
        nonlocal store
        store.close()
        store = Store(tmp_path, 64 << 20)
        return store

    world = World(store, Limits(checkpoint_entries=20), reopen)
    client = Client(world, "client")
    client.do("create", name="table", kind="table")
    for _ in range(600):
        key = f"{dice.randrange(40):02}"
        match dice.randrange(12):
            case 0:
                world.restart(clean=dice.random() < 0.5)
                client = Client(world, "client", client.session)
            case 1:
                client.do("purge", name="table")
                expected.clear()
            case 2 | 3 | 4:
                transact(client, remove=[["table", key, None]])
                expected.pop(key, None)
            case _:
                put(client, "table", {key: (value := dice.randrange(1000))})
                expected[key] = value
        prefix = dice.choice(("", "1", "3"))
        found = sorted(key for key in expected if key.startswith(prefix))
        assert keys_of(client, "table", prefix=prefix) == found
        assert keys_of(client, "table", prefix=prefix, reverse=True) == found[::-1]
        info = client.do("describe", name="table").ok
        assert (info["rows"], info["bytes"]) == (
            len(expected),
            sum(len(key) + len(packed(value)) for key, value in expected.items()),
        )
    assert get(client, "table", *expected) == [*expected.values()]
    client.do("delete", name="table")
    world.advance(1_000)
    world.restart(clean=True)
    assert not [key for key, _ in world.disk.rows("cells", ROW, ROW + END, 10)], "rows of deleted tables stay on disk"
    world.disk.close()
