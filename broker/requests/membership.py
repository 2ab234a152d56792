"""Cluster membership: the reply to `cluster`, and the checks before a node joins, leaves or becomes a voter.

This module does no I/O. The node's connections and clock are passed in as arguments.
"""

from collections.abc import Mapping
from typing import Any

from ...common.errors import InvalidArgument, NotFound
from ...common.text.endpoints import to_connect
from ...peers import commands as cmd
from ...peers.node_address import Address
from ...peers.raft.core import Raft
from ...peers.raft.messages import Members
from ..config_values import PUBLIC_KEY
from ..state.state import State
from .proposals import Args, Proposal

NO_ADDRESS = Address("", "", "")  # Used for a member whose address is in neither the configuration nor the log.
PROMOTE_LAG = 200  # A new, non-voting member (a learner) gets its vote once it is at most this many log entries behind.
Disks = Mapping[int, int]  # Maps a node id to the identity of the data directory that the node last had.


def cluster_info(
    raft: Raft,
    state: State,
    connected: set[int],
    refusals: Mapping[int, str],
    free_bytes: Mapping[int, int],
    now_ms: int,
) -> dict[str, Any]:
    """Build the reply to a `cluster` request from what this node knows.

    `refusals` gives the reasons why some nodes cannot be connected. `free_bytes` gives each node's free space for new
    messages.
    """
    log = raft.log
    members = raft.members
    rows = []
    for node in members.everyone:
        peer = raft.peers.get(node) if raft.is_primary else None
        address = state.addresses.get(node, NO_ADDRESS)
        # Only the primary knows how far each node has copied the log (`match`), and how long it has been silent.
        match = silent_ms = None
        if raft.is_primary and node == raft.node:
            match = log.last
            silent_ms = 0
        elif peer is not None:
            # If a node has not replied in this term, its progress is unknown. Reporting 0 would be wrong.
            match = peer.match if peer.round else None  # `round` is 0 until the node's first reply.
            silent_ms = _silence_ms(peer.last_received_ms, now_ms)

        rows.append(
            {
                "node": node,
                "voter": node in members.voters,
                "endpoint": address.client or None,
                "match": match,
                "lag": None if match is None else log.last - match,
                "lag_bytes": None if match is None else log.bytes_after(match),
                "heard_ms": silent_ms,
                "connected": node == raft.node or node in connected,
                "refusal": refusals.get(node),
                "room_bytes": free_bytes.get(node),
                "listen": address.listen or None,
                "publish": address.publish or None,
                "public_key": address.key or None,
            }
        )

    return {
        "node": raft.node, "role": raft.role.value, "term": raft.term, "primary": raft.primary or None,
        "commit": log.commit, "applied": state.applied, "floor": log.floor, "protocol": state.protocol,
        "free_id": _free_id(raft, state), "members": rows,
    }  # fmt: skip


def explain_ignored_peers(raft: Raft, state: State, listed: Mapping[int, Address]) -> str:
    """Return a warning if this node is the only member, but its configuration lists nodes that never were members.

    Otherwise return "". `listed` has the nodes in the configuration.
    """
    others = sorted(listed.keys() - {raft.node, *state.addresses, *raft.addresses})
    if not others or tuple(raft.members.everyone) != (raft.node,):
        return ""
    return (
        f"node {raft.node} runs alone, and nothing is replicated: its configuration lists node "
        f"{' and node '.join(map(str, others))}, but [[cluster.peer]] makes members only at the first start. Keep one "
        "node. If the others hold messages, drain them, or stop them and run `penstock export`. Move their data "
        f"directories aside. Restart each with join = true in [cluster], and with a new id from {max(listed) + 1} on "
        "in [node] and in its own [[cluster.peer]]. Then run `penstock cluster add ID` with the values of that entry"
    )


def _silence_ms(received_ms: int, now_ms: int) -> int | None:
    """Return the time since a node was last heard from, or None if it has been silent since its connection broke."""
    return None if received_ms < 0 else max(0, now_ms - received_ms)


def add(raft: Raft, state: State, disks: Disks, args: Args, now_ms: int) -> Proposal:
    """Build the command that adds a node as a learner, which copies the log but cannot vote yet.

    Raises InvalidArgument if the node's id, key or addresses are taken, or if the members cannot be changed now.
    """
    node = args["node"]
    key = _check_key(args, any(address.key for address in state.addresses.values()))
    client, listen, publish = (to_connect(args[name], name) for name in ("client", "listen", "publish"))
    address = Address(client, listen, publish, key)

    # `state.addresses` also lists former members, whose ids are never reused.
    if node in raft.members.everyone:
        raise InvalidArgument(f"node {node} belongs to the cluster already", _free_id_hint(raft, state))
    member_keys = [
        member_address.key for member, member_address in state.addresses.items() if member in raft.members.everyone
    ]
    if address.key and address.key in member_keys:
        raise InvalidArgument(f"public_key of node {node} belongs to another node", "every node has a key of its own")
    if node in state.addresses:
        raise InvalidArgument(f"node {node} used to belong to the cluster", _free_id_hint(raft, state))
    # The first three fields of an `Address` are its endpoints: client, listen and publish.
    for member, member_address in state.addresses.items():
        if member in raft.members.everyone and (duplicates := {*address[:3]} & {*member_address[:3]}):
            raise InvalidArgument(
                f"node {member} has the address {', '.join(sorted(duplicates))}", "every node has addresses of its own"
            )
    if raft.node not in state.addresses:
        raise InvalidArgument(
            f"node {raft.node} was started alone: it has no address for other nodes, so none can join it",
            "list it as [[cluster.peer]] in its own daemon.toml, and start it again",
        )

    members = Members(raft.members.voters, (*raft.members.learners, node))
    return _propose_members(raft, state, disks, members, {node: address}, now_ms)


def _free_id(raft: Raft, state: State) -> int:
    """Return the id for the next node. Node ids are never reused."""
    return max([*state.addresses, *raft.members.everyone]) + 1


def _free_id_hint(raft: Raft, state: State) -> str:
    """Return a hint that suggests a free id. An offline `penstock init --join` may have chosen a used one."""
    free_id = _free_id(raft, state)
    return (
        f"an id is never used again, and {free_id} is free: set node.id and the id of its [[cluster.peer]] to "
        f"{free_id}, or write its directory again with penstock init --join ... --node {free_id} --force"
    )


def remove(raft: Raft, state: State, disks: Disks, args: Args, now_ms: int) -> Proposal:
    """Build the command that removes a node. Its id is never reused.

    Raises NotFound if the node is not a member, and InvalidArgument if too few of the remaining nodes are alive.
    """
    node = args["node"]
    if node not in raft.members.everyone:
        raise NotFound(f"node {node} does not belong to the cluster", "look at `cluster status` for its id")
    voters = tuple(voter for voter in raft.members.voters if voter != node)
    learners = tuple(learner for learner in raft.members.learners if learner != node)
    if not voters:
        raise InvalidArgument(f"node {node} is the only voter", "to shut the cluster down, stop its broker")
    return _propose_members(raft, state, disks, Members(voters, learners), {}, now_ms)


def propose_promotion(
    raft: Raft, state: State, disks: Disks, connected: set[int], now_ms: int
) -> cmd.SetMembers | None:
    """Return the command that gives a vote to a non-voting member that has caught up with the log, or None.

    The result is also None if a majority of the resulting voters would not be alive.
    """
    for learner in raft.members.learners:
        peer = raft.peers.get(learner)
        if learner not in disks and learner not in state.disks:
            # Wait until the id of this node's data directory is known. Otherwise it could lose its data and return
            # unnoticed.
            continue
        if learner not in connected:  # It can copy the log over its own connections, even if nobody can reach it.
            continue
        # `match` is the last log entry that the learner is known to have.
        if peer is None or peer.match + PROMOTE_LAG < raft.log.last or peer.match == 0:
            continue

        voters = tuple(sorted((*raft.members.voters, learner)))
        members = Members(voters, tuple(node for node in raft.members.learners if node != learner))
        if not raft.member_change_error(members) and not raft.missing_voters(members, now_ms):
            return _build_set_members(state, disks, members, {})
    return None


def check_transfer(raft: Raft, args: Args) -> int:
    """Check and return the node that should become the primary. Raises NotFound or InvalidArgument."""
    target: int = args["to"]
    if target not in raft.members.voters:
        raise NotFound(f"node {target} is not a voter of the cluster", "look at `cluster status` for the voters")
    if target == raft.node:
        raise InvalidArgument(f"node {target} is the primary already", "name another voter")
    return target


def _check_key(args: Args, is_encrypted: bool) -> str:
    """Check and return the public key of a new node, or "" if the cluster uses no keys. Raises InvalidArgument.

    `is_encrypted` says whether the existing nodes have keys.
    """
    # A key must be given if and only if the other nodes have keys.
    if is_encrypted != ("public_key" in args):
        raise InvalidArgument(
            "the nodes of this cluster have keys, and public_key is missing"
            if is_encrypted
            else "public_key is given, but the nodes of this cluster have no keys",
            "give the key that `penstock init` shows" if is_encrypted else "leave it out",
        )
    if not is_encrypted:
        return ""
    key: str = args["public_key"]
    if not PUBLIC_KEY.fullmatch(key):
        raise InvalidArgument(
            f"public_key is {key!r:.80}, which is not a valid key", "give the key that `penstock init` shows"
        )
    return key


def _propose_members(
    raft: Raft, state: State, disks: Disks, members: Members, new_addresses: dict[int, Address], now_ms: int
) -> Proposal:
    """Build the proposal that makes `members` the members of the cluster.

    Raises InvalidArgument if Raft allows no change now, or if a majority of the new voters would not be alive.
    """
    reason = raft.member_change_error(members)
    if reason:
        raise InvalidArgument(f"the members cannot be changed now: {reason}", "try again in a moment")
    if silent_voters := raft.missing_voters(members, now_ms):
        nodes = ("node " if len(silent_voters) == 1 else "nodes ") + ", ".join(map(str, silent_voters))
        voters = ", ".join(map(str, members.voters))
        raise InvalidArgument(
            f"{nodes} did not answer lately: fewer than a majority of the voters {voters} would be alive",
            f"bring {nodes} back, or remove the dead first; if a majority is gone for good, `cluster force-new`",
        )
    return Proposal(_build_set_members(state, disks, members, new_addresses), b"")


def _build_set_members(
    state: State, disks: Disks, members: Members, new_addresses: dict[int, Address]
) -> cmd.SetMembers:
    # Record each member's data directory id in the membership entry, so that every node that counts votes knows them.
    all_disks = {**disks, **state.disks}
    addresses = tuple((node, *address) for node, address in sorted({**state.addresses, **new_addresses}.items()))
    member_disks = tuple((node, all_disks[node]) for node in members.everyone if node in all_disks)
    return cmd.SetMembers(members.voters, members.learners, addresses, member_disks)
