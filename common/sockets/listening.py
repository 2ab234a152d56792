"""Binds ZeroMQ sockets to the requested address.

Given a host name, libzmq would bind to its first IPv4 address. Many machines resolve their own name to a loopback
address (Debian's installer writes `127.0.1.1 HOSTNAME` to /etc/hosts), so no other machine could reach the node. For
that reason, a node that is configured by host name listens on all addresses, provided that keys protect it.
"""

import errno
import logging
import os
import socket
import stat

import zmq

from ..errors import PenstockError
from ..text.endpoints import ANY_HOSTS, ANY_PORT, Endpoint, parse

BACKLOG = 1024  # The number of connections that the kernel queues until libzmq accepts them.
PROBE_S = 1.0  # The timeout for probing an existing Unix socket. A listener accepts at once unless its queue is full.
HINTS: dict[int | None, str] = {
    errno.EADDRINUSE: "is another broker there?",
    errno.EADDRNOTAVAIL: "does this machine have that address?",
    errno.ENOENT: "make the directory of that file first.",
    errno.EACCES: "this user may not listen there.",
}


logger = logging.getLogger("penstock.transport")


class CannotListen(PenstockError):
    """An endpoint cannot be bound. This may be temporary, until a port is free or the network is configured."""


def bind(listener: zmq.Socket[bytes], endpoint: str, is_member: bool) -> str:
    """Bind a socket to `endpoint`, and return the address on which it listens. Raises CannotListen on failure.

    `is_member` is true if the socket belongs to a node of a replicated broker that uses keys.
    """
    requested = parse(endpoint)
    if requested.path:
        _check_path(endpoint, requested.path)

    address = _resolve_bind_address(requested, is_member) if requested.is_name else requested
    try:
        listener.setsockopt(zmq.IPV6, int(":" in address.host))
        listener.bind(str(address))
    except zmq.ZMQError as error:
        hint = HINTS.get(error.errno, "is it an endpoint of this machine?")
        raise CannotListen(f"cannot listen on {endpoint}: {zmq.strerror(error.errno or 0)}", hint) from error

    bound_endpoint = listener.getsockopt_string(zmq.LAST_ENDPOINT)
    # If the name was replaced with 0.0.0.0, that covers only IPv4. So listen on the same port for IPv6 too.
    if requested.is_name and address.host in ANY_HOSTS:
        _bind_ipv6(listener, int(parse(bound_endpoint).port))

    if requested.is_name:
        logger.info("listens on %s for %s", bound_endpoint, endpoint)
        # Warn if the name looks reachable from other machines, but resolves to a loopback address here.
        if requested.is_reachable and not parse(bound_endpoint).is_reachable:
            logger.warning(
                "other machines cannot connect to %s: on this machine, %s is %s (see /etc/hosts); listen on tcp://0.0.0.0:%s",
                endpoint, requested.host, parse(bound_endpoint).host, parse(bound_endpoint).port,
            )  # fmt: skip
    return bound_endpoint


def fill_in_port(endpoint: str, bound: str) -> str:
    """Return `endpoint`, with a wildcard port replaced by the actual port in `bound`, the result of `bind`."""
    requested = parse(endpoint)
    return str(requested._replace(port=parse(bound).port)) if requested.port in (ANY_PORT, "0") else endpoint


def _resolve_bind_address(endpoint: Endpoint, is_member: bool) -> Endpoint:
    """Return the address to bind for an endpoint that has a host or interface name.

    A node that is protected by keys (`is_member`) listens on all addresses, unless the name is meant only for this
    machine. Otherwise the result is the host's first address, preferably IPv4. Raises CannotListen for an unknown host.
    """
    if endpoint.host in (name for _, name in socket.if_nameindex()):
        return endpoint  # libzmq resolves the name of a network interface itself.
    if is_member and endpoint.is_reachable:
        return endpoint._replace(host="0.0.0.0")

    try:
        infos = socket.getaddrinfo(endpoint.host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise CannotListen(
            f"cannot listen on {endpoint}: this machine knows no host {endpoint.host}", "give one of its addresses"
        ) from error

    # Sort the IPv4 addresses first. The first item of an info is its family, and the first item of a socket address is
    # the IP address.
    addresses = [
        str(socket_address[0])
        for family, *_, socket_address in sorted(infos, key=lambda info: info[0] != socket.AF_INET)
    ]
    return endpoint._replace(host=addresses[0])


def _bind_ipv6(listener: zmq.Socket[bytes], port: int) -> None:
    """Make the socket listen on all IPv6 addresses too.

    libzmq is handed a prepared IPv6-only socket, because its own socket would try to bind the IPv4 port again.
    """
    try:
        with socket.socket(socket.AF_INET6) as ipv6_socket:
            ipv6_socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            ipv6_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            ipv6_socket.setblocking(False)
            ipv6_socket.bind(("::", port))
            ipv6_socket.listen(BACKLOG)
            listener.setsockopt(zmq.USE_FD, ipv6_socket.fileno())
            listener.bind(f"tcp://[::]:{port}")
            ipv6_socket.detach()  # libzmq owns the descriptor now.
    except OSError as error:
        if error.errno != errno.EAFNOSUPPORT:  # EAFNOSUPPORT only means that this machine has no IPv6.
            logger.warning("cannot listen on tcp://[::]:%d: %s", port, error.strerror)
    finally:
        listener.setsockopt(zmq.USE_FD, -1)  # Later binds create their own sockets again.


def _check_path(endpoint: str, path: str) -> None:
    """Raise CannotListen if an ipc path is in use, because libzmq would delete whatever is there."""
    if path.startswith(("@", "*")):
        return  # This is an abstract socket, or a request for a new temporary path.

    try:
        mode = os.stat(path).st_mode
    except OSError:
        return  # There is no file to protect.
    if not stat.S_ISSOCK(mode):
        raise CannotListen(
            f"cannot listen on {endpoint}: a file that is not a socket is in the way", "give another path"
        )

    # The file is a socket. Connect to it to find out whether a process still listens there.
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(PROBE_S)
        try:
            probe.connect(path)
        except ConnectionRefusedError, FileNotFoundError:
            return  # The socket file is stale.
        except OSError:
            pass  # There is a listener, but it is busy or belongs to another user.
    raise CannotListen(f"cannot listen on {endpoint}: Address already in use", HINTS[errno.EADDRINUSE])
