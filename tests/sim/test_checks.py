"""The checks of the simulation take nothing for a fault that is none, and let no fault pass that looks like it."""

from types import SimpleNamespace

import pytest

from penstock.peers.commands import AppendMessages, ExpireLease, Extend, Pull, SetProtocol
from penstock.peers.entry import Entry
from penstock.peers.raft.messages import Members, TimeoutNow
from penstock.protocol.wire import pack_payload
from sim.checks import Broken, Checks
from sim.features import moments
from sim.features.tasks import PULLS_FOR_TASKS
from sim.host import Host
from sim.ledger import Delivery, Ledger
from sim.nemesis import Nemesis, _can_expose

TERM = 7
LEASE, ENDS_MS = 331, 17_000


def expire(*entries: Entry) -> None:
    """A lease had 4 s left by the log when this primary began, at 16 s; it writes `entries`, then ends it."""
    log = SimpleNamespace(commit=1, term_at=lambda index: TERM, recent=lambda index: entry(13_000, ExpireLease(1, 1)))
    context = SimpleNamespace(
        now_ms=16_000, state=SimpleNamespace(leases={LEASE: SimpleNamespace(id=LEASE, ends_ms=ENDS_MS)})
    )
    machine = SimpleNamespace(
        raft=SimpleNamespace(is_primary=True, term=TERM, term_start=1, log=log), node=SimpleNamespace(context=context)
    )
    host = SimpleNamespace(node=1, machine=machine, lease_term=0, channels={})
    turn = SimpleNamespace(writes=SimpleNamespace(entries=[*entries, entry(ENDS_MS, ExpireLease(LEASE, ENDS_MS))]))
    Checks({})._time(host, turn)


def entry(stamp_ms: int, command, index: int = 1, payload: bytes = b"") -> Entry:
    return Entry(index, TERM, stamp_ms, 0, 0, command, payload)


def test_a_lease_gets_what_it_had_left_at_the_change_of_primaries() -> None:
    with pytest.raises(Broken, match="lease 331 had 4000 ms left at the change of primaries, and got 1000"):
        expire()


def test_a_lease_that_was_extended_to_the_very_end_that_it_had_ends_then() -> None:
    expire(entry(16_000, Extend((LEASE,), 1000)))


def test_an_extension_of_another_lease_changes_nothing() -> None:
    with pytest.raises(Broken, match="lease cut short"):
        expire(entry(16_000, Extend((LEASE + 1,), 1000)))


def hand_over(ends: int, ended_before: int | None = None) -> None:
    """Primary 1, whose log ends at 235, hands its role to node 2, whose disk ends at `ends`. Perhaps an older copy
    of it was put back since it answered the primary."""
    raft = SimpleNamespace(is_primary=True, term=TERM, log=SimpleNamespace(last=235))
    primary, chosen = (Host(SimpleNamespace(node=node)) for node in (1, 2))
    primary.machine = SimpleNamespace(raft=raft)
    chosen.disk = SimpleNamespace(last=ends)
    if ended_before is not None:
        chosen.lost_disk = SimpleNamespace(last=ended_before)
    Checks({1: primary, 2: chosen}).sent(primary, TimeoutNow(TERM, 1), 2)


def test_only_who_has_said_that_it_has_everything_is_handed_the_role() -> None:
    hand_over(ends=235)
    hand_over(ends=81, ended_before=235)
    hand_over(ends=235, ended_before=81)
    for ends, ended_before in ((81, None), (81, 234)):
        with pytest.raises(Broken, match="hasty transfer"):
            hand_over(ends, ended_before)


def disk_up_to(last: int) -> SimpleNamespace:
    return SimpleNamespace(hard=SimpleNamespace(term=TERM), term_at=lambda index: TERM if index <= last else None)


@pytest.mark.parametrize("check", ["false match", "commit without a majority"])
def test_an_older_copy_that_is_not_refused_yet_counts_with_what_it_has_fetched(check: str) -> None:
    """Only a node that was no member had heard of the later writes, so the members went on with the copy."""

    def count_entry_69(ends: int, ended_before: int) -> None:
        primary, copied = (Host(SimpleNamespace(node=node)) for node in (1, 2))
        primary.disk, copied.disk, copied.lost_disk = map(disk_up_to, (75, ends, ended_before))
        log = SimpleNamespace(floor=0, term_at=primary.disk.term_at)
        raft = SimpleNamespace(term=TERM, log=log, member_history=[(0, SimpleNamespace(voters=(1, 2)))])
        primary.machine = SimpleNamespace(raft=raft)
        checks = Checks({1: primary, 2: copied})
        if check == "false match":
            checks._held(primary, raft, 2, 69)
        else:
            checks._durable(primary, 69, "the primary says")

    count_entry_69(ends=69, ended_before=59)
    count_entry_69(ends=59, ended_before=69)
    with pytest.raises(Broken, match=check):
        count_entry_69(ends=68, ended_before=59)


def test_jobs_from_before_protocol_2_keep_only_their_task() -> None:
    """A consumer with four cores got two jobs that need eight: it may have the first one."""
    ledger = Ledger()
    ids = early, late = "customer1.0||8", "customer1.1||8"
    batch = AppendMessages("mill", 1, 1, plain=False)
    first, second = (pack_payload([id.encode()], [{"penstock-needs": [0, 8, 0, 0]}]) for id in ids)
    pull = Pull("mill", "", -1, 1, 1 << 20, 5000)
    ledger.entries = [
        entry(0, batch, 1, first), entry(0, SetProtocol(2), 2), entry(0, batch, 3, second), entry(0, pull, 4),
        entry(0, pull, 5),
    ]  # fmt: skip
    for offset, (id, lease) in enumerate([(early, 4), (late, 5)]):
        ledger.deliveries.append(Delivery("mill", "", offset, lease, 1, 0, 0, 0, id, {}, "smithy1"))
    assert list(PULLS_FOR_TASKS.judge(ledger)) == [
        "mill/1 (customer1.1||8, attempt 1, lease 5, to smithy1) was given to one who cannot do it"
    ]


def is_restarted_for_a_late_member(is_calm: bool = False, now_ms: int = 0, **other) -> bool:
    restarted = []
    hosts = {3: SimpleNamespace(**{"lost_disk": None, "is_dead": False} | other)}
    world = SimpleNamespace(
        is_calm=is_calm, now_ms=now_ms, hosts=hosts, crash=lambda host, why, restart_ms: restarted.append(host.node)
    )
    host = SimpleNamespace(node=1, machine=object(), config=SimpleNamespace(peers={1: "", 3: ""}))
    Nemesis._tell(SimpleNamespace(world=world, _calm_until_ms=1500), host, {1, 3, 4})
    return restarted == [1]


def test_operators_restart_no_node_for_a_late_member_while_the_primary_has_to_stay() -> None:
    assert is_restarted_for_a_late_member()
    assert not is_restarted_for_a_late_member(is_calm=True)


def test_operators_restart_no_node_while_an_older_copy_has_to_be_refused() -> None:
    assert not is_restarted_for_a_late_member(lost_disk=object())
    assert is_restarted_for_a_late_member(lost_disk=object(), is_dead=True)
    assert is_restarted_for_a_late_member(lost_disk=object(), now_ms=1500)


@pytest.mark.parametrize(
    ("voters", "written", "can_expose"), [((1, 4), 9, True), ((1, 4), 8, False), ((1, 2), 9, False)]
)
def test_only_a_member_that_an_older_copy_knows_has_to_expose_it(voters, written, can_expose) -> None:
    identities = SimpleNamespace(reports={1: SimpleNamespace(written=written)})
    witness = SimpleNamespace(node=4, machine=SimpleNamespace(wires=SimpleNamespace(identities=identities)))
    copy = SimpleNamespace(changes=[(5, Members(voters, ()))], write_number=8)
    assert _can_expose(witness, SimpleNamespace(node=1), copy) is can_expose


@pytest.mark.parametrize(("due_ms", "faults"), [(0, 0), (30, 1)])
def test_a_due_time_of_0_means_at_once_whatever_the_clock_shows(due_ms: int, faults: int, monkeypatch) -> None:
    monkeypatch.setattr(moments, "one_at_a_time", lambda ledger, queue: ())
    ledger = SimpleNamespace(
        done=lambda op, queue: [SimpleNamespace(index=1, ids=["a"], args={"due_ms": due_ms})],
        deliveries=[SimpleNamespace(queue=moments.LETTERS, attempt=1, id="a", lease=1)],
        entries=[SimpleNamespace(stamp_ms=7_000)],
        wall_ahead_ms=lambda index: -90_000,
    )
    assert len([*moments.judge(ledger)]) == faults
