"""Disk numbers: the first one of a node counts, for good. Write numbers: a disk that has lost some is an older copy."""

import pytest
from kit.peers import report

from penstock.peers.transport.messages import MEMBER, REMOVED, STRANGER, IdentityMessage
from penstock.peers.transport.node_identity import IdentityConflict, NodeIdentities, Objection


def test_rule_7_the_first_disk_number_of_a_node_counts_and_must_be_written() -> None:
    disks = NodeIdentities(1, report(100), {})
    assert disks.check(2, 200)
    assert disks.is_changed
    assert disks.disk_ids == {2: 200}
    assert disks.check(2, 200)
    assert not disks.check(2, 201)
    assert disks.disk_ids == {2: 200}


def test_a_known_disk_number_need_not_be_written_again() -> None:
    disks = NodeIdentities(1, report(100), {2: 200})
    assert disks.check(2, 200)
    assert not disks.is_changed
    assert not disks.check(2, 201)


def test_a_node_learns_that_others_know_it_by_another_disk() -> None:
    disks = NodeIdentities(1, report(100, process=5), {})
    disks.handle(IdentityMessage(2, 0, 0, 0, True))
    assert (disks.confirmed_by, disks.refusal) == (set(), None)
    disks.handle(IdentityMessage(2, 100, 5, 0, False))
    assert (disks.confirmed_by, disks.refusal) == ({2}, None)
    disks.handle(IdentityMessage(3, 99, 5, 0, False))
    assert (disks.confirmed_by, disks.refusal) == ({2}, IdentityConflict(3, 99))


def restarted(before: NodeIdentities, opened: int) -> NodeIdentities:
    """The next process of a node, which finds this write number on its disk."""
    return NodeIdentities(
        before.node, report(before.local_report.number, before.local_report.process + 1, opened), before.disk_ids
    )


def meet(one: NodeIdentities, other: NodeIdentities) -> None:
    """`one` receives a message of `other`, and tells it how it is known."""
    assert one.check(other.node, other.local_report.number)
    if not one.is_outdated(other.node, other.local_report):
        one.record_report(other.node, other.local_report)
    one.greet(other.node, needs_reply=False)
    ((_, message),) = one.take_messages()
    other.handle(message)


def test_rule_7_a_node_with_an_older_copy_of_its_disk_is_ignored_and_learns_why() -> None:
    witness = NodeIdentities(1, report(100), {})
    first = NodeIdentities(2, report(200, process=1, opened=10), {})
    meet(witness, first)
    first.local_report = first.local_report._replace(written=50)
    meet(witness, first)
    copied = restarted(first, opened=49)
    assert witness.is_outdated(2, copied.local_report)
    copied.local_report = copied.local_report._replace(written=60)  # it has made other writes since
    meet(witness, copied)
    assert (copied.confirmed_by, copied.refusal) == (set(), IdentityConflict(1, 200))


def test_rule_7_an_older_copy_stops_also_while_its_removal_is_not_committed() -> None:
    witness = NodeIdentities(1, report(100), {})
    first = NodeIdentities(2, report(200, process=1, opened=10, written=50), {})
    meet(witness, first)
    witness.members = (1, 3)
    whole, copied = restarted(first, opened=50), restarted(first, opened=49)
    meet(witness, copied)
    assert copied.refusal == IdentityConflict(1, 200)
    meet(witness, whole)
    assert (whole.refusal, whole.objecting) == (None, {1})


def test_rule_7_a_copy_of_the_moment_before_a_start_is_recognised() -> None:
    """Both processes began with the same write number. Only the first one's writes tell them apart."""
    witness = NodeIdentities(1, report(100), {})
    first = NodeIdentities(2, report(200, process=1, opened=10, written=11), {})
    meet(witness, first)
    copied = restarted(first, opened=10)
    meet(witness, copied)
    assert copied.refusal is not None


def test_a_node_that_restarts_with_all_that_it_wrote_is_accepted() -> None:
    witness = NodeIdentities(1, report(100), {})
    node = NodeIdentities(2, report(200, process=1, written=50), {})
    for opened in (50, 50, 53):  # a start need not write anything
        meet(witness, node)
        late, node = node, restarted(node, opened)
        meet(witness, node)
        assert (node.confirmed_by, node.refusal) == ({1}, None)
        meet(witness, late)  # a late message of the process before brings an answer to the new one
        witness.greet(2, needs_reply=False)
        node.handle(witness.take_messages()[0][1])
        assert node.refusal is None


def test_reports_of_one_process_count_in_any_order() -> None:
    witness = NodeIdentities(1, report(100), {2: 200})
    for written in (7, 9, 8):
        witness.record_report(2, report(200, written=written))
    assert witness.reports[2].written == 9
    witness.record_report(3, report(300))
    assert 3 not in witness.reports, "any process that can connect could say so"


def test_a_node_remembers_the_writes_of_others_through_its_own_restart() -> None:
    witness = NodeIdentities(1, report(100), {2: 200})
    witness.record_report(2, report(200, process=1, written=50))
    again = NodeIdentities(1, report(100, process=2), witness.disk_ids, witness.reports)
    assert again.is_outdated(2, report(200, process=2, opened=49))
    assert not again.is_outdated(2, report(200, process=2, opened=50))
    assert not again.is_outdated(2, report(200, process=1, opened=0, written=80))


def test_disk_numbers_in_the_log_replace_those_seen_first() -> None:
    disks = NodeIdentities(1, report(100), {2: 201})
    disks.record_report(2, report(201, written=50))
    disks.set_from_log({1: 100, 2: 200})
    assert disks.is_changed
    assert disks.check(2, 200)
    assert not disks.check(2, 201)
    assert not disks.is_outdated(2, report(200, process=2)), "what was known of the other disk does not count"


def test_the_disks_of_removed_nodes_are_forgotten() -> None:
    disks = NodeIdentities(1, report(100), {1: 100, 2: 200, 3: 300})
    disks.record_report(3, report(300))
    disks.forget({4})
    assert not disks.is_changed
    disks.forget({3, 4})
    assert disks.is_changed
    assert (disks.disk_ids, disks.reports) == ({1: 100, 2: 200}, {})


def test_an_admitted_node_stays_admitted_after_a_restart() -> None:
    disks = NodeIdentities(1, report(100), {2: 200})
    assert not disks.is_admitted
    disks.admit()
    assert disks.is_changed
    assert NodeIdentities(1, report(100), disks.disk_ids).is_admitted
    assert not NodeIdentities(1, report(101), disks.disk_ids).is_admitted


@pytest.mark.parametrize(
    ("message", "objection"),
    [
        (IdentityMessage(2, 100, 5, 0, False), None),
        (IdentityMessage(2, 100, 5, 0, False, founders=77), None),
        (IdentityMessage(2, 100, 5, 0, False, founders=78), Objection.OTHER_LIST),
        (IdentityMessage(2, 100, 5, 0, False, standing=STRANGER), Objection.STRANGER),
        (IdentityMessage(2, 100, 5, 0, False, standing=REMOVED), Objection.REMOVED),
    ],
)
def test_a_new_cluster_begins_only_with_nodes_that_list_the_same_nodes(
    message: IdentityMessage, objection: Objection | None
) -> None:
    disks = NodeIdentities(1, report(100, process=5), {})
    disks.founders = 77
    disks.handle(message)
    assert disks.objection(message) is objection
    assert disks.confirmed_by == (set() if objection else {2})


def test_a_node_tells_others_what_they_are_by_its_log() -> None:
    disks = NodeIdentities(1, report(100), {})
    disks.members, disks.removed = (1, 2), {3}
    told = {node: message.standing for node, message in disks.take_messages((2, 3, 4))}
    assert told == {2: MEMBER, 3: REMOVED, 4: STRANGER}
