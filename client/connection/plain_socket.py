"""A raw socket to a broker, for code that must read or forward its bytes without libzmq."""

import os
import select
import socket

from ...common.text.endpoints import parse
from ...common.text.ssh_addresses import is_ssh
from .ssh_link import SshLogins, request_socks_host

TIMEOUT_S = 0.5
SSH_LOGIN_S = 10.0


def open_raw_socket(endpoint: str) -> socket.socket:
    """Return a socket that is connected to an SSH, TCP or ipc endpoint, with a timeout of 0.5 s. Raises OSError."""
    if is_ssh(endpoint):
        return _connect_through_ssh(endpoint)
    address = parse(endpoint)
    if address.host:
        return socket.create_connection((address.host, int(address.port)), TIMEOUT_S)

    # An endpoint without a host is a Unix socket.
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(TIMEOUT_S)
    try:
        connection.connect(address.path)
    except BaseException:
        connection.close()
        raise
    return connection


def is_closed_socket_file(endpoint: str) -> bool:
    """Return whether the permissions of a socket file or its directories keep this process from connecting."""
    if not endpoint.startswith("ipc://"):
        return False
    path = parse(endpoint).path
    try:
        os.stat(path)
    except OSError as error:
        return isinstance(error, PermissionError)
    return not os.access(path, os.W_OK)


def _connect_through_ssh(endpoint: str) -> socket.socket:
    """Log in with ssh, without prompts, and return a socket that leads to the broker. Raises OSError."""
    logins = SshLogins()
    logins.may_ask = False
    link = logins.link_to(endpoint)

    # `link.fd` becomes readable when the login has succeeded or failed.
    is_login_over = select.select([link.fd], [], [], SSH_LOGIN_S)[0]
    if not is_login_over or link.resolved_endpoint is None:
        link.end()
        raise ConnectionError(link.failure_reason or f"ssh has not logged in within {SSH_LOGIN_S:g} s")

    # The link is a local SOCKS proxy, which forwards the connection that asks for its secret host name.
    host, _, port = link.proxy.rpartition(":")
    connection = socket.create_connection((host, int(port)), TIMEOUT_S)
    request_socks_host(link.resolved_endpoint.host, connection)
    link.unwatch()  # from here on, closing the returned socket is what ends the ssh connection
    return connection
