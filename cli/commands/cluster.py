"""The `penstock cluster` and `penstock node` commands, which manage the nodes of a replicated broker.

Only the primary knows how far behind each replica is, so `fetch_cluster_info` first asks any node that answers and then
asks the primary.
"""

import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ...client.alerts import host_of, may_wait, name_node
from ...common.errors import Closed, InvalidArgument, NoQuorum, NotFound, PenstockError, Timeout
from ...common.text.endpoints import is_same_host
from ...protocol.users.addresses import ADDRESS_FILE
from ..common import output
from ..common.exit_codes import NO_PRIMARY, OK, Refused
from ..common.health import warn_of_risk
from ..common.options import DEFAULT_TIMEOUT_S, CommandGroup, Options, confirm
from ..common.told import print_outcome
from .daemon import config_option, data_option, load_existing_config

if TYPE_CHECKING:
    from ...client import Client
    from ...client.types.cluster_info import ClusterInfo, MemberInfo

MEMBER_COLUMNS: Final = ("node", "role", "endpoint", "match", "lag", "lag_bytes", "heard_ms", "connected", "room_bytes")
NODE_COLUMNS: Final = ("node", "role", "term", "applied", "lag", "lag_bytes", "heard_ms", "pid", "endpoint", "version")
SNAPSHOT_COLUMNS: Final = ("node", "applied", "floor", "entries", "freed_bytes", "ms")
NODE_TIMEOUT_S: Final = 1.0  # Seconds to wait for a single node, which may be down.
# Seconds to wait for a new node to connect, and seconds between checks.
CONNECT_TIMEOUT_S = 3.0
POLL_INTERVAL_S = 0.1
CATCH_UP_S: Final = 0.5  # A replica has caught up if it is at most this many seconds behind the primary.
SNAPSHOT_TIMEOUT_S: Final = 60.0  # Seconds to wait for a node to write a checkpoint.


def node_or_host(text: str | int) -> str | int:
    """Parse the number of a node, or else return the name of a host."""
    if not str(text).lstrip("+-").isdecimal():
        return text
    if int(text) < 1:
        raise click.BadParameter(f"{text} is not in the range x>=1.")
    return int(text)


node_argument = click.argument("node", type=node_or_host)


@click.group(cls=CommandGroup)
def cluster() -> None:
    """Manage the nodes of a replicated broker."""


@cluster.command()
@click.option("--wait", is_flag=True, help="First wait until all nodes are connected and have caught up.")
@click.pass_obj
def status(options: Options, wait: bool) -> int:
    """Show the nodes, the primary and each replica's lag.

    Columns: node, role, endpoint, match (the node's last log entry), lag (log entries it is missing), lag_bytes,
    heard_ms (time since its last message), connected, room_bytes (how much can be published before its storage is
    full). Only the primary knows match, lag and heard_ms. If there is no primary, these columns are empty and the exit
    code is 5.

    Prints a warning if losing one more node would stop the broker. With --json, `spare` is the number of nodes that can
    still be lost.

    Use --wait between the restarts of two nodes. It waits until each node has all changes that the primary had half a
    second earlier. If that takes longer than --timeout, the exit code is 6.
    """
    info = _wait_for_nodes(options) if wait else fetch_cluster_info(options)
    members = [_make_member_row(info, member) for member in info.members]
    if options.json:
        output.print_json({**output.jsonable(info), "spare": info.majority.spare, "members": members})
    else:
        output.print_rows(members, MEMBER_COLUMNS, as_json=False, title=f"term {info.term}, commit {info.commit}")
        for member in info.members:
            if member.refusal is not None:
                output.print_note(f"node {info.node} cannot connect to node {member.node}: {member.refusal}")
    if info.primary is None:
        output.print_note(f"node {info.node} knows no primary: the cluster accepts no changes now")
        return NO_PRIMARY
    warn_of_risk(info)
    return OK


def _wait_for_nodes(options: Options) -> ClusterInfo:
    """Return the primary's view once all nodes have caught up. Raise Timeout after --timeout.

    Print the reason for waiting whenever it changes, except with --json.
    """
    started_s = time.monotonic()
    poll_options = replace(options, timeout=min(options.connect_timeout_s, DEFAULT_TIMEOUT_S))
    reported_obstacle = ""
    while True:
        # Take two views a moment apart, to see whether each node has reached what the primary had in the first.
        try:
            earlier = fetch_cluster_info(poll_options)
            time.sleep(CATCH_UP_S)
            info = fetch_cluster_info(poll_options)
        except (Closed, NoQuorum, Timeout) as error:  # The only node that this command knows may be restarting.
            obstacle = error.message
            time.sleep(POLL_INTERVAL_S)
        else:
            obstacle = _find_obstacle(earlier, info)
            if not obstacle:
                return info

        if options.timeout is not None and time.monotonic() - started_s >= options.timeout:
            raise Timeout(
                f"the nodes have not caught up within {options.timeout:g} s: {obstacle}",
                "do not stop another node yet; `penstock cluster status` shows the lag",
            )
        if obstacle != reported_obstacle and not options.json:
            output.print_note(f"Waiting, because {obstacle}.")
            reported_obstacle = obstacle


def _find_obstacle(earlier: ClusterInfo, info: ClusterInfo) -> str:
    """Return why some node lacks changes that the primary had in the `earlier` view, or "" if all nodes have them.

    Under load, a replica always lacks the very latest changes, so a lag of 0 would be too much to wait for.
    """
    if info.role != "primary":
        return "no primary answers"
    if earlier.role != "primary" or earlier.term != info.term:
        return "the primary is new"
    # A member's `match` is the index of its last log entry, and `heard_ms` is the time since its last message.
    last_entry = max(member.match or 0 for member in earlier.members)
    for member in info.members:
        if not member.connected:
            return f"node {member.node} is not connected"
        if member.match is not None and member.match < last_entry:
            return f"node {member.node} is behind"
        # The primary remembers how far a node was, so only a new answer proves that the node works.
        if member.match is None or member.heard_ms is None or member.heard_ms > CATCH_UP_S * 1000:
            return f"node {member.node} does not answer"
    return ""


@cluster.command()
@click.argument("node", type=click.IntRange(min=1))
@click.option(
    "--client",
    required=True,
    metavar="ENDPOINT",
    help="The node's endpoint for clients (`client` in its [[cluster.peer]]), such as tcp://10.0.0.4:7470.",
)
@click.option(
    "--listen",
    required=True,
    metavar="ENDPOINT",
    help="The node's endpoint for other nodes (`listen` in its [[cluster.peer]]), such as tcp://10.0.0.4:7471.",
)
@click.option(
    "--publish",
    required=True,
    metavar="ENDPOINT",
    help="The endpoint on which the node sends log entries (`publish` in its [[cluster.peer]]), such as "
    "tcp://10.0.0.4:7472.",
)
@click.option(
    "--public-key",
    metavar="KEY",
    help="The node's public key, as printed by `penstock init`. Required if the nodes use keys.",
)
@click.pass_obj
def add(options: Options, node: int, client: str, listen: str, publish: str, public_key: str | None) -> None:
    """Add a node to a replicated broker.

    NODE is the new node's number. First start the node with `join = true` in the [cluster] section of its
    configuration. The node copies the log and gets a vote once it has caught up. Until then, `penstock cluster status`
    shows it as a learner.

    \b
    Example:
      penstock cluster add 4 --client tcp://10.0.0.4:7470 \\
        --listen tcp://10.0.0.4:7471 --publish tcp://10.0.0.4:7472
    """
    with options.connect() as connection:
        connection.cluster_add(node, client=client, listen=listen, publish=publish, public_key=public_key)
        output.print_item({"node": node, "added": True}, options.json)
        if hint := _wait_for_connection(connection, node):
            output.print_note(hint)


def _wait_for_connection(client: Client, node: int) -> str:
    """Wait for a new node to connect to the primary. Return "" if it does, or else a hint for the user."""
    deadline_s = time.monotonic() + CONNECT_TIMEOUT_S
    try:
        # Ask for the cluster's members again in each round.
        while not (member := _find_member(info := client.cluster(), node)).connected:
            if time.monotonic() > deadline_s:
                reason = f": {member.refusal}" if member.refusal else ""
                return (
                    f"node {node} is not connected to the primary, node {info.primary}, yet{reason}. Check that it is "
                    "running and that its daemon.toml lists a current member. If it lists none, copy the "
                    f"[[cluster.peer]] entry of node {info.primary} into it, and restart it"
                )
            time.sleep(POLL_INTERVAL_S)
    # Return a hint instead of raising, because the node was added and only the connection check failed.
    except PenstockError as error:
        return f"it is not known whether node {node} is connected: {error}"
    return ""


@cluster.command()
@node_argument
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def remove(options: Options, node: int | str, yes: bool) -> None:
    """Remove a node or a host permanently.

    NODE is a node's number or a host's name. The number can never be used again. Prints `spare`, the number of nodes
    that can still be lost, and a warning if that number is 0. A new node counts only once it has a vote.

    For a host that runs only a pool, this revokes the host's token, which interrupts its running jobs.
    """
    from ..local.member_care import revoke_tokens_of

    with options.connect() as client:
        info = client.cluster()
        if isinstance(node, str) and not _find_members_on_host(info, node):
            # The host is not a node, so it can only be a host that runs just a pool.
            _remove_pool_host(options, client, node, yes)
            return

        removed = _find_member(info, node)
        node = removed.node
        name = name_node(removed)
        voters = [member.node for member in info.members if member.voter and member.node != node]
        confirm(f"Remove node {name} for good? That leaves {len(voters)} nodes with a vote.", yes)

        client.cluster_remove(node)
        try:
            revoke_tokens_of(client, removed)
        except PenstockError as error:
            output.warn(f"the node's tokens may still be valid, so see `penstock token list`: {error}", options.json)

    remaining_cluster = replace(info, members=tuple(member for member in info.members if member.node != node))
    output.print_item({"node": node, "removed": True, "spare": remaining_cluster.majority.spare}, options.json)
    warn_of_risk(remaining_cluster)


def _remove_pool_host(options: Options, client: Client, host: str, yes: bool) -> None:
    """Remove a host that runs only a pool, by revoking its token after confirmation."""
    from ..local.pool_host import find_given_token, find_tokens

    (name, user), *others = find_tokens(client, host) or [find_given_token(client, host)]
    if others:
        raise InvalidArgument(f"{host} fits several hosts", "give the whole name, as in `penstock token list`")
    confirm(f"Revoke the token {name!r}, and so stop the pool of {host}?", yes)
    client.users.revoke_token(name, user)
    output.print_item({"host": host, "removed": True, "token": name}, options.json)


@cluster.command()
@node_argument
@click.pass_obj
def transfer(options: Options, node: int | str) -> None:
    """Make another node the primary.

    NODE is a node's number or a host's name. It takes over as soon as it has all log entries, and clients reconnect
    automatically. The exit code is 1 if a different node is the primary afterwards.
    """
    with options.connect() as client:
        node = node if isinstance(node, int) else _find_member(client.cluster(), node).node
        primary = client.cluster_transfer(node)
    if primary != node:
        raise Refused(
            f"node {node} has not taken over: node {primary} is the primary",
            "`penstock node list` shows whether it is running and how far behind it is",
        )
    print_outcome(
        f"node {node} is the primary now", {"node": node, "asked_to_stand": True, "primary": node}, options.json
    )


@cluster.command()
@click.option("--node", "number", type=node_or_host, metavar="NODE|HOST", help="Only this node.  [default: all]")
@click.pass_obj
def snapshot(options: Options, number: int | str | None) -> int:
    """Write a checkpoint and delete the log before it.

    Nodes do this regularly on their own. Use this command to free space immediately, or to speed up the restart after a
    planned stop. The freed space is reused for new messages, but the file does not shrink. A checkpoint is not a
    backup: see `penstock backup`.

    Columns: node, applied, floor (the log starts after this entry), entries (number deleted), freed_bytes, ms. The exit
    code is 5 if a node does not answer.
    """
    # Each node writes its own checkpoint, so connect to the nodes one by one.
    info = fetch_cluster_info(options)
    members = (
        [_find_member(info, number)]
        if number is not None
        else sorted(info.members, key=lambda candidate: candidate.node)
    )
    exit_code = OK
    rows: list[Any] = []

    for member in members:
        try:
            with _options_for_node(options, member, SNAPSHOT_TIMEOUT_S).connect(read_only=True) as client:
                rows.append(output.jsonable(client.snapshot_node()))
        except (Closed, NoQuorum, Timeout) as error:
            output.print_note(f"node {member.node} wrote no checkpoint: {error}")
            exit_code = NO_PRIMARY
    output.print_rows(rows, SNAPSHOT_COLUMNS, options.json)
    return exit_code


@cluster.command(name="force-new")
@config_option
@data_option
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def force_new(options: Options, config: str | None, data: str | None, yes: bool) -> None:
    """Restart from one node after losing the majority (LOSES DATA).

    Run this command on a stopped node, and only if most nodes are permanently lost. The node becomes a new single-node
    cluster. Changes that never reached this node are lost. Changes that reached it but were never confirmed take
    effect.

    Never start the other nodes with their old data again. Delete their data, give them new node ids, and add them with
    `penstock cluster add`. A log entry records the time and the former members.
    """
    # Imported late, so that --help does not load lmdb.
    from ...broker.offline.force_new_cluster import force_new as force
    from ..local.joining import replace_lost_key

    source, settings = load_existing_config(config, data)
    confirm(f"Continue with only {settings.node.data}? Changes that only other nodes have are lost.", yes)
    result = force(replace_lost_key(source, settings))
    output.print_item(
        {"node": result.node, "term": result.term, "entry": result.entry, "voters_before": result.members}, options.json
    )
    if (Path(settings.node.data) / ADDRESS_FILE).exists():
        output.print_note(
            "Users, roles and keys are those of this directory: keys that were revoked later are valid again. Look at "
            "`penstock user list` and `penstock token list USER`, and revoke them again"
        )


@click.group(cls=CommandGroup)
def node() -> None:
    """List the broker's nodes, or crash one as a test."""


@node.command(name="list")
@click.pass_obj
def list_(options: Options) -> None:
    """List all nodes.

    Queries each node directly. The role is `down` if a node does not answer, `waiting` if it has joined and waits for a
    third host, and `failed` if it cannot apply its log.

    Columns: node, role, term, applied, lag (log entries it is missing), lag_bytes, heard_ms, pid, endpoint, version (of
    Penstock).
    """
    info = fetch_cluster_info(options)
    members = sorted(info.members, key=lambda member: member.node)
    output.print_rows((_fetch_node_row(options, info, member) for member in members), NODE_COLUMNS, options.json)


@node.command()
@click.option(
    "--node", "number", type=node_or_host, metavar="NODE|HOST", help="The node to kill.  [default: the primary]"
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def crash(options: Options, number: int | str | None, yes: bool) -> None:
    """Kill a node's process to test a fail-over.

    This works like `kill -9`. The node stays down until you start it again. Prints the node and the id of the killed
    process.
    """
    info = fetch_cluster_info(options)
    if number is None and info.primary is None:
        raise Closed("no primary is known", "choose a node with --node")
    member = _find_member(info, info.primary if number is None else number)
    role = _role_of(info, member)
    confirm(f"Crash node {member.node}, the {role} at {member.endpoint}?", yes)

    with _options_for_node(options, member, options.connect_timeout_s).connect(read_only=True) as client:
        if not _is_same_cluster(client.cluster(), info):
            raise Closed(
                f"another broker answers at {member.endpoint}, as seen from here",
                "run the command on the machine of the node",
            )
        pid = client.status()["pid"]
        client.crash_node()
    row = {"node": member.node, "role": role, "endpoint": member.endpoint, "crashed": True, "pid": pid}
    output.print_item(row, options.json)


def fetch_cluster_info(options: Options) -> ClusterInfo:
    """Return the primary's view of the cluster, or the view of the first node that answers if the primary does not.

    Print a note if the node that answered first has been removed from the cluster.
    """
    with options.connect(read_only=True) as client:
        info = client.cluster()
    # A node that was removed or cut off knows no primary, although the others may have one. So take the view of the
    # first other node that knows a primary.
    if info.primary is None:
        for member in [other_member for other_member in info.members if other_member.node != info.node]:
            peer_view = _fetch_view(options, member)
            if (
                peer_view
                and peer_view.primary
                # Make sure that the answer is from this cluster: it must list the member at the same address.
                and (member.node, member.listen)
                in [(other_member.node, other_member.listen) for other_member in peer_view.members]
            ):
                if all(other_member.node != info.node for other_member in peer_view.members):
                    output.print_note(f"Node {info.node} still runs, although it was removed: stop it.")
                info = peer_view
                break

    if info.primary is None or info.role == "primary":
        return info
    # Ask the primary. If it does not answer, it is down, and the other nodes have not noticed yet.
    peer_view = _fetch_view(options, _find_member(info, info.primary))
    if peer_view and peer_view.term >= info.term and _is_same_cluster(peer_view, info):
        return peer_view
    return info


def _fetch_view(options: Options, member: MemberInfo) -> ClusterInfo | None:
    try:
        with _options_for_node(options, member).connect(read_only=True) as client:
            return client.cluster()
    except PenstockError:
        return None


def _is_same_cluster(first: ClusterInfo, second: ClusterInfo) -> bool:
    """Return whether two `ClusterInfo` objects list the same nodes.

    Through a tunnel, a node's address may lead to an unrelated broker.
    """
    return {member.node for member in first.members} == {member.node for member in second.members}


def _find_member(info: ClusterInfo, node: int | str | None) -> MemberInfo:
    """Return the member with this node number or on this host.

    Raise NotFound if there is none, and InvalidArgument if the host name matches several members.
    """
    matches = (
        _find_members_on_host(info, node)
        if isinstance(node, str)
        else [member for member in info.members if member.node == node]
    )
    if not matches:
        node_names = ", ".join(map(name_node, info.members))
        raise NotFound(f"node {node} does not belong to the cluster", f"its nodes are {node_names}")
    if len(matches) > 1:
        raise InvalidArgument(f"{node} fits the nodes {', '.join(map(name_node, matches))}", "give the node's number")
    return matches[0]


def _find_members_on_host(info: ClusterInfo, host: str) -> list[MemberInfo]:
    exact_matches = [member for member in info.members if host_of(member) == host]
    return exact_matches or [member for member in info.members if is_same_host(host, host_of(member))]


def _options_for_node(options: Options, member: MemberInfo, timeout_s: float = NODE_TIMEOUT_S) -> Options:
    if member.endpoint is None:
        # A single node may have no configured address. Use the address that just answered.
        return options
    return replace(options, endpoint=(member.endpoint,), timeout=min(timeout_s, options.connect_timeout_s))


def _role_of(info: ClusterInfo, member: MemberInfo) -> str:
    if member.node == info.primary:
        return "primary"
    return "replica" if member.voter else "learner"


def _make_member_row(info: ClusterInfo, member: MemberInfo) -> dict[str, Any]:
    return {"role": _role_of(info, member), **output.jsonable(member)}


def _fetch_node_row(options: Options, info: ClusterInfo, member: MemberInfo) -> dict[str, Any]:
    """Ask one node for its status, and return its row for `node list`.

    If the node does not answer, its role is "down" or "waiting", and the row has only what `info` knows about it.
    """
    row = {"node": member.node, "role": "down", "term": None, "applied": None, "lag": member.lag}
    row |= {"lag_bytes": member.lag_bytes, "heard_ms": member.heard_ms, "pid": None, "endpoint": member.endpoint}
    row["version"] = None

    try:
        with _options_for_node(options, member).connect(read_only=True) as client:
            status = client.status()
    except PenstockError:
        from ..local.port_checks import first_unreachable  # Imported late to keep startup fast.

        # The second host of a new cluster opens its port, but does not answer until a third host has joined.
        if may_wait(info, member) and not first_unreachable([member.endpoint]):
            return row | {"role": "waiting"}
        return row

    # A learner copies the log but cannot vote yet.
    role = status["role"] if member.voter else "learner"
    if status["failed_entry"] is not None:  # The node has a log entry that it cannot apply.
        role = "failed"
    return row | {"role": role, **{name: status[name] for name in ("term", "applied", "pid", "version")}}
