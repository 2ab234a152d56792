"""Founds or joins a cluster for `--host` and `--join` (decision 62).

Every step can be repeated, because the node's public key identifies the attempt. A joining node is a learner until its
broker runs, and a learner can never stop the cluster.
"""

import json
import logging
import socket
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ...broker import config_file
from ...broker.config import CLUSTER_FILE, Config, key_path
from ...broker.offline.force_new_cluster import force_new
from ...broker.storage.data_folder import DATA, FolderLock, StartError
from ...client import Client
from ...client.login.keys import get_published_address
from ...client.types.cluster_info import ClusterInfo
from ...common.durable_file import write_durably
from ...common.errors import InvalidArgument, NoQuorum, PenstockError, Timeout, Unauthenticated
from ...common.sockets.curve import KeyPair, make_keys, read_keys
from ...common.system import system
from ...common.system.file_system import file_system_of
from ...common.text.decoding import read_text
from ...common.text.endpoints import parse
from ...peers.node_address import Address
from ...protocol.access import ADMIN, NODE
from ...protocol.users.addresses import ADDRESS_FILE, TOKEN_PREFIX, Token
from ...protocol.version import PROTOCOL
from ..common import output
from ..common.exit_codes import Refused
from . import pool_host
from .founding import announce_new_cluster, check_name
from .init import parse_hosts
from .invitations import read_invitation
from .member_care import CONNECT_TIMEOUT_S, NODES, host_of, rename_login, save_login
from .node_folder import GENERATED, HOST_TOKEN, KEY_FILE, address_at, connect_with, node_token, peer_tables
from .pool_token import NAME as POOL_USER
from .port_checks import first_unreachable, is_local_host, listening

if TYPE_CHECKING:
    from ...compute.pool.config import PoolPlan

log = logging.getLogger("penstock")

DIAL_TIMEOUT_S: Final = 8.0  # The primary has this long to connect to a new node.
POLL_S: Final = 0.5
PORTS_HINT: Final = "the hosts must resolve each other's names, and reach each other's ports 7470 to 7472"


def set_up(
    source: str | None, config: Config, host: str | None, join: str | None, plan: PoolPlan | None = None
) -> Config:
    """Make this host a node unless it is one already, and return its configuration.

    `host` and `join` are the values of --host and --join, and `source` is the path of the configuration file. If the
    cluster has no place for a node, a host with a `plan` for a pool gets a token for the pool's queues instead.
    """
    system.require_linux("a replicated broker")
    if join is not None and TOKEN_PREFIX in join:
        raise InvalidArgument(
            "the invitation is a secret, and other users can see the arguments of a command",
            "give `--join -` and paste it when asked, or name a file that contains it",
        )

    name = parse_hosts(socket.gethostname() if host is None else host, "--host", 1)[0].strip("[]")
    data = Path(config.node.data)
    # `is_generated` means that an earlier --host or --join has made this host a node.
    if config.cluster.is_generated:
        return _set_up_again(source, config, name, host is not None, join)
    if config.cluster.peers:
        raise InvalidArgument(f"{source} already lists the nodes of a cluster", "leave out --host and --join")
    if join is not None and (data / DATA).exists():
        raise Refused(
            f"{data} has the data of another broker, so this host cannot join with it",
            "give a new directory with --data; `penstock export` and `penstock import` can move the data afterwards",
        )

    # A host that runs only a pool has a token. It can keep using that token if the new attempt to join fails.
    has_token = (data / HOST_TOKEN).exists()
    if has_token and join is None:
        raise Refused(f"{data} belongs to a host that has joined a cluster", "leave out --host, or give another --data")
    try:
        prompt = "Invitation, or Enter twice to keep this host's token: " if has_token else "Invitation: "
        _set_up_first(source, config, name, None if join is None else read_invitation(join, prompt), plan)
    except PenstockError as error:
        if not has_token or plan is None or isinstance(error, StartError):
            raise
        output.print_note(f"This host keeps its token, and runs only a pool. The invitation was not used: {error}")
    return config_file.override(config)


def _set_up_first(
    source: str | None, config: Config, name: str, invitation: Token | None, plan: PoolPlan | None
) -> None:
    """Set up a host that is not a node yet, and write its CLUSTER_FILE.

    Without an invitation, the host starts a new cluster. With one, it joins as a node. If it can join only to run a
    pool, it stores a token instead of that file.
    """
    data = Path(config.node.data)
    with FolderLock(data):
        # Find the key file that the host will use as a node, and create it if it is missing.
        key_file = key_path(replace(config, cluster=replace(config.cluster, is_generated=True)), source)
        if not key_file.exists() and key_file.name != KEY_FILE:  # The configuration names another file.
            key_file = Path(source or "").parent / config.security.key_file
        # Read the node's key pair from that file, or generate the pair and store it there.
        keys = (read_keys if key_file.exists() else make_keys)(key_file)

        address = address_at(name, 1, keys.public)
        # `text` is the content of CLUSTER_FILE. This version lists only this node, and joining replaces it.
        text = _format_configuration(config.node.id, {config.node.id: address}, config.cluster.name)
        config_file.with_cluster(config, config_file.parse(text, "--host"))  # Refuse unsuitable settings early.
        if invitation is None:
            check_name(address)
            announce_new_cluster(config, address)
        elif _join_as_pool(invitation, keys, address, data, plan):
            return
        else:
            text = _join(invitation, keys, address, data)

        write_durably(data / CLUSTER_FILE, text.encode())
        (data / HOST_TOKEN).unlink(missing_ok=True)


def _set_up_again(source: str | None, config: Config, name: str, has_explicit_name: bool, join: str | None) -> Config:
    """Handle --host and --join on a host that is a node already, and return its configuration.

    Rename the node if the host's name has changed. An invitation is never read. Raise Refused if the data directory
    belongs to another host, or if --join is given for a cluster that this host has started and is alone in.
    """
    data = Path(config.node.data)
    current_name = host_of(config)
    # A name that differs counts as new if the user gave it with --host, or if the old name no longer leads here.
    is_new_name = name != current_name and (has_explicit_name or not is_local_host(current_name))
    if is_new_name:
        # On a shared file system, the old name may be the name of another host, which still uses the directory.
        if join is not None or (file_system_of(data).is_shared and not is_local_host(current_name)):
            raise _refuse_name(data, current_name, name)
        return _rename_node(source, config, name)

    if join is not None:
        token = node_token(data, key_path(config, source))
        hint = "to join another cluster, or to join again after a removal, move that directory away first"
        # Without `cluster.join`, this host has started the cluster. The node's token lists all nodes that it knows.
        if not config.cluster.join and (token is None or len(token.address.nodes) == 1):
            raise Refused(f"{data} belongs to a cluster that this host has started itself with --host", hint)
        output.print_note(f"No invitation is read, because {data} already belongs to node {config.node.id}; {hint}.")
    return config


def _rename_node(source: str | None, config: Config, name: str) -> Config:
    """Give the only node of a cluster a new host name, and return its configuration. Raise Refused if it is not alone.

    No file lists all members, so the broker's log decides whether the node is alone.
    """
    data = Path(config.node.data)
    node = config.node.id
    current_name = host_of(config)
    new_address = address_at(name, 1, read_keys(key_path(config, source)).public)

    # A node that has joined but has no data yet has no log to ask, and its cluster has other nodes.
    if config.cluster.join and not (data / DATA).exists():
        raise _refuse_name(data, current_name, name)
    try:
        check_name(new_address)
    except Refused as error:  # Other nodes are calling, so this node is not alone.
        raise _refuse_name(data, current_name, name) from error

    # Replace the old endpoints in the text of the cluster file, and build the configuration from that text.
    file = data / CLUSTER_FILE
    old_address = next(peer.address for peer in config.cluster.peers if peer.id == node)
    text = read_text(file)
    for old_part, new_part in zip(old_address, new_address, strict=True):
        text = text.replace(old_part, new_part)
    other_endpoints = tuple(endpoint for endpoint in config.node.listen if endpoint != old_address.client)
    renamed = config_file.with_cluster(
        replace(config, node=replace(config.node, listen=other_endpoints)), config_file.parse(text, "--host")
    )

    # Store the new address in the broker's data too. This fails if the log has other members.
    try:
        if (data / DATA).exists():
            force_new(renamed, only_if_alone=True)
    except StartError:
        raise
    except InvalidArgument as error:
        raise _refuse_name(data, current_name, name) from error

    write_durably(file, text.encode())
    rename_login(current_name, name, new_address.key)
    output.print_note(
        f"The node keeps its data, and is now on {name}. Tokens and logins elsewhere still lead to {current_name}."
    )
    return renamed


def _refuse_name(data: Path, current_name: str, name: str) -> Refused:
    return Refused(
        f"{data} belongs to the node on {current_name}, and not to {name}",
        "if the hosts share this directory, give each one a local --data. To rename a node that is not alone, run "
        f"`penstock cluster remove {current_name} --yes` on another host, move this directory away, and use --join",
    )


def replace_lost_key(source: str | None, config: Config) -> Config:
    """Give a restored node a new key if its backup had none, for `cluster force-new`. Return its configuration."""
    if not config.cluster.is_generated or (key_file := key_path(config, source)).exists():
        return config
    file = Path(config.node.data, CLUSTER_FILE)
    old_key = next(peer.public_key for peer in config.cluster.peers if peer.id == config.node.id)
    write_durably(file, read_text(file).replace(old_key, make_keys(key_file).public).encode())
    output.print_note(f"{key_file} was missing, so the node has a new key. Other hosts need new logins and tokens")
    return config_file.with_cluster(config, config_file.load(file))


def _format_configuration(node: int, peers: dict[int, Address], name: str, *extra_lines: str) -> str:
    """Return the contents of CLUSTER_FILE for `node`. `name` is the cluster's name, and `extra_lines` follow it."""
    lines = [GENERATED, "[node]", f"id = {node}"]
    lines += [
        "[security]",
        "curve = true",
        "auth = true",
        "[cluster]",
        f"name = {json.dumps(name, ensure_ascii=False)}",
    ]
    return "\n".join([*lines, *extra_lines, *peer_tables(peers.items()), ""])


def _fetch_configuration(client: Client, node: int) -> str:
    status = client.status()
    sizes = f"map_size = {status['storage']['map_bytes']}", f"max_message = {client.max_message}"
    return _format_configuration(
        node, _member_addresses(client.cluster()), status["cluster"], "join = true", "[storage]", *sizes
    )


def _member_addresses(info: ClusterInfo) -> dict[int, Address]:
    return {
        member.node: Address(member.endpoint or "", member.listen or "", member.publish or "", member.public_key or "")
        for member in info.members
    }


def _join_as_pool(invitation: Token, keys: KeyPair, address: Address, data: Path, plan: PoolPlan | None) -> bool:
    """Store a token for a pool and return True, or return False if this host can become a node.

    Only an admin's invitation can add a node, and only while the cluster has a place for one. Raise Refused if the host
    cannot become a node and has no `plan` for a pool.
    """
    with _connect(invitation, keys) as client:
        identity = client.whoami()
        # The invitation has admin rights if it is a node's key, or if its user is an admin and the token's scope does
        # not exclude that role.
        is_admin = identity.kind == NODE or (
            ADMIN in identity.grants and (identity.scope is None or ADMIN in identity.scope)
        )
        if is_admin and _has_place(client.cluster(), address):
            return False
        if plan is None:
            reason = "the cluster already has three nodes" if is_admin else "only an admin's token can add a node"
            raise Refused(reason, "to run a pool on this host, use `penstock up --tasks MODULE --join -`")
        # An admin's invitation is exchanged for a token with fewer rights. Any other token is kept as it is.
        if is_admin:
            pool_host.trade_invitation(client, parse(address.client).host, plan, data)
        else:
            pool_host.keep_token(client, invitation, plan, data)
    return True


def _join(invitation: Token, keys: KeyPair, node_address: Address, data: Path) -> str:
    """Join the cluster as a learner (a node that cannot vote yet), and return the contents of CLUSTER_FILE.

    Also save a login and the cluster's address. If the primary cannot reach this host's ports, remove the learner again
    and raise Refused.
    """
    host = parse(node_address.client).host
    with (
        listening(node_address.client, accepts=False),
        listening(node_address.listen) as listen_reached,
        listening(node_address.publish) as publish_reached,
    ):
        with _connect(invitation, keys) as client:
            node = _add_learner(client, node_address)
            cluster_address = get_published_address(client._connection)

        # Connect to the other nodes with this node's own key, and wait until the cluster has connected to both ports.
        peers_address = cluster_address._replace(
            nodes={endpoint: key for endpoint, key in cluster_address.nodes.items() if key != keys.public}
        )
        with connect_with(Token(peers_address, keys.secret), CONNECT_TIMEOUT_S) as client:
            if listen_reached.wait(DIAL_TIMEOUT_S) and publish_reached.wait(DIAL_TIMEOUT_S):
                save_login(client, node, host, is_new=True)
                # If this host has run only a pool so far, it no longer needs the token for that.
                if old_token := pool_host.find_own_token(client, data):
                    client.users.revoke_token(old_token, POOL_USER)
                write_durably(data / ADDRESS_FILE, f"{get_published_address(client._connection)}\n".encode())
                return _fetch_configuration(client, node)

            # The cluster has not reached this host. Add the reason that it reports, if any, to the error.
            refusal = next(
                (
                    f" ({member.refusal})"
                    for member in client.cluster().members
                    if member.node == node and member.refusal
                ),
                "",
            )
            hint = (
                f"{PORTS_HINT}. Repeat the command, if necessary with --host and another name or address of this host"
            )
            try:
                client.cluster_remove(node)
            except PenstockError as error:
                hint += f". Node {node} may still be listed as a learner: {error.message}"
        port = parse(node_address.publish if listen_reached.is_set() else node_address.listen).port
        raise Refused(f"the cluster cannot reach port {port} of {host}{refusal}", hint)


def _connect(invitation: Token, keys: KeyPair) -> Client:
    """Connect with the invitation, or with the node's key if an earlier attempt has already added the node."""
    # Give up if no node is reachable. The generator stops probing at the first node that answers.
    problems = (first_unreachable([endpoint]) for endpoint in invitation.address.nodes)
    if (problem := next(problems)) and all(problems):
        raise Refused(problem, f"Penstock must run there, and {PORTS_HINT}")
    try:
        return connect_with(invitation, CONNECT_TIMEOUT_S)
    except Unauthenticated as error:
        try:
            return connect_with(Token(invitation.address, keys.secret), CONNECT_TIMEOUT_S)
        except Unauthenticated:
            raise Unauthenticated(
                f"the invitation has expired, was revoked, or is for another cluster: {error.message}",
                "it ends after an hour, or when three nodes vote. For another, run `penstock token add NAME --ttl 1h` "
                "on a node's host",
            ) from error


def _add_learner(client: Client, address: Address) -> int:
    """Add this node as a learner (a node that cannot vote yet) unless it is one, and return its id.

    Raise Refused if the cluster is full or a voter is unreachable.
    """
    deadline_s = time.monotonic() + CONNECT_TIMEOUT_S
    while True:
        info = client.cluster()
        # An earlier attempt may already have added this node. It then is a member with our endpoint and key, and no
        # vote.
        for member in info.members:
            if (member.endpoint, member.public_key, member.voter) == (address.client, address.key, False):
                return member.node

        if not _has_place(info, address):
            raise Refused("the cluster already has three nodes", "repeat this command with `up`, to run only a pool")
        voter_endpoints = (
            endpoint
            for member in info.members
            if member.voter
            for endpoint in (member.endpoint, member.listen, member.publish)
        )
        if problem := first_unreachable(voter_endpoints):
            raise Refused(problem, PORTS_HINT)

        node = info.free_id or 0
        try:
            client.cluster_add(
                node, client=address.client, listen=address.listen, publish=address.publish, public_key=address.key
            )
            return node
        except InvalidArgument:  # Another host may be joining at the same time.
            if time.monotonic() > deadline_s:
                raise
        time.sleep(POLL_S)


def _has_place(info: ClusterInfo, address: Address) -> bool:
    """Return whether the cluster has room for this host, or already lists it as a learner (a node without a vote).

    Raise Refused if the cluster is unsuitable, if another member has this host's name or key, or if the cluster is full
    but a member does not answer, so that the user may want to replace it.
    """
    if info.protocol > PROTOCOL:
        raise Refused("the cluster runs a newer version of Penstock", "upgrade this host first")
    # A broker that runs alone lacks some of the endpoints or the key that the nodes of a cluster have.
    if not all(map(all, _member_addresses(info).values())):
        raise Refused("the invitation is for a broker that runs alone", "start that broker with --host and its name")

    for member in info.members:
        is_own_learner = (member.endpoint, member.public_key, member.voter) == (address.client, address.key, False)
        if is_own_learner:
            return True
        if member.endpoint == address.client or member.public_key == address.key:
            raise Refused(
                f"node {member.node} at {member.endpoint} already has this host's name or key",
                f"if that node is gone or has lost its data, run `penstock cluster remove {member.node} --yes` on "
                "another host, and repeat this command. Otherwise give this host its own --host and directory",
            )

    # The cluster has a place until it has NODES members. If it is full but a member is silent, the user has to decide.
    if len(info.members) < NODES:
        return True
    silent_members = [member for member in info.members if not info.answers(member)]
    if silent_members:
        # Prefer to name a member whose port is closed. A learner whose port is open only waits for the other learner.
        member = next((member for member in silent_members if first_unreachable([member.endpoint])), silent_members[0])
        host = parse(member.endpoint or "").host
        state = "does not answer" if member.voter else "has not finished joining"
        raise Refused(
            f"the cluster already has three nodes, but node {member.node} on {host} {state}",
            f"to take its place, run `penstock cluster remove {host} --yes` on a node's host, and repeat this "
            "command. To run only a pool here, repeat it when that node is back, or join with a limited token",
        )
    return False


def wait_for_third(source: str | None, config: Config) -> Config:
    """Delay the first start of a joining broker until there can be three voters, and return its configuration.

    With two voters, the loss of either would stop both. So this node remains a learner (a node without a vote) until a
    second learner is ready. Meanwhile it holds its client port open, which tells that learner that this node is ready
    too. At the end, CLUSTER_FILE is rewritten with the current members.
    """
    data = Path(config.node.data)
    node = config.node.id
    logged_reason = ""
    token = node_token(data, key_path(config, source))
    assert token is not None
    client_endpoint = next(peer.client for peer in config.cluster.peers if peer.id == node)

    with FolderLock(data), listening(client_endpoint):
        while True:
            try:
                with connect_with(token, CONNECT_TIMEOUT_S) as client:
                    while reason := _reason_to_wait(client.cluster(), node):
                        if reason != logged_reason:
                            logged_reason = reason
                            log.warning("%s. Until then, the data is only on the first host", logged_reason)
                        time.sleep(POLL_S)
                    write_durably(data / CLUSTER_FILE, _fetch_configuration(client, node).encode())
                    return config_file.with_cluster(config, config_file.load(data / CLUSTER_FILE))
            except (Timeout, NoQuorum) as error:
                log.warning("this node waits for the first host: %s", error.message)
            except Unauthenticated as error:
                hint = f"delete {data}, which has no data yet, and join again"
                raise Refused(f"node {node} no longer belongs to the cluster", hint) from error


def _reason_to_wait(info: ClusterInfo, node: int) -> str:
    if sum(member.voter for member in info.members) >= NODES - 1:
        return ""
    other_learner = next((member for member in info.members if not member.voter and member.node != node), None)
    if other_learner is None:
        return "this node waits for a third host"
    problem = first_unreachable([other_learner.endpoint])
    return problem and f"this node waits until node {other_learner.node} has finished joining: {problem}"
