"""Gives read-only access to a study, whether its program is running or not. The program is never kept waiting."""

import shutil
import socket
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import zmq

from ..broker.offline.backup import back_up
from ..client.connection.credentials import query_mechanism
from ..client.factory import connect
from ..client.login.keys import KEY_FILE
from ..common.errors import AlreadyExists, PenstockError
from ..common.sockets.curve import pair_of
from ..common.warnings import warn
from ..embedded.read_only_broker import ServedBackup, shown
from ..protocol.users.addresses import Token
from .client_access import connection_of
from .study import DATA, READERS_KEY, RUN, user_of

CONNECT_TIMEOUT_S = 5.0


@contextmanager
def serve_study_read_only(study: Path) -> Iterator[ServedBackup]:
    """Yield a read-only endpoint for Penstock's directory of a study. Its `moment` is None if the program is running.

    Raises AlreadyExists or StartError if a program on another host has the study, and cannot be reached.
    """
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="penstock-look-")))
        # Prefer the broker of the running program, on this host or through a relay to another host.
        endpoint = ""
        if user_of(study):  # The broker of a killed program still answers, but is about to exit.
            endpoint = _find_local_endpoint(study)
        endpoint = endpoint or _start_relay(study, directory, stack)
        if endpoint:
            yield ServedBackup(endpoint, None)
            return

        _refuse_if_used_elsewhere(study)
        yield stack.enter_context(_serve_stored_data(study, directory))


def _refuse_if_used_elsewhere(study: Path) -> None:
    """Raise AlreadyExists if a program on another host holds the lock of a study."""
    if (user := user_of(study)) is None:
        return
    pid, host = user
    if host != socket.gethostname():
        raise AlreadyExists(
            f"the study in {study.parent} is in use by process {pid} on {host}",
            f"run this command on {host}; a study of Executor.cluster can be seen from any node",
        )


def _serve_stored_data(study: Path, directory: Path) -> AbstractContextManager[ServedBackup]:
    """Return a read-only broker for a copy of a study's data in `directory`, or for the original if space is short."""
    free_bytes = shutil.disk_usage(directory).free
    data_bytes = sum(path.stat().st_size for path in (study / DATA).glob("data.*"))
    if free_bytes < 2 * data_bytes:
        warn(f"{directory.parent} has no room for a copy, so no script can open the study in the meantime")
        return shown(study / DATA)

    back_up(study / DATA, directory / DATA)  # Reading the original would keep the next run from starting.
    return shown(directory / DATA, values_directory=study / DATA)


def _find_local_endpoint(study: Path) -> str:
    """Return the endpoint for readers if the study's broker is running on this host, and otherwise ""."""
    with suppress(OSError):
        for endpoint in (study / DATA / "endpoint").read_text().splitlines():
            if endpoint.endswith("/readers") and query_mechanism(endpoint):  # The query shows whether it answers.
                return endpoint
    return ""


def _start_relay(study: Path, directory: Path, stack: ExitStack) -> str:
    """Return a local endpoint that leads to the broker of `Executor.cluster` on another host, or "" if none answers.

    A thread forwards the messages until `stack` is closed. The endpoint's socket file is in `directory`.
    """
    for path in study.glob(f"{RUN}/*/{READERS_KEY}"):
        with suppress(OSError, PenstockError):
            token = Token.parse(path.read_text())
            # Skip the key if none of its nodes answers. Otherwise, connect once to learn which node to forward to.
            if not any(map(query_mechanism, token.address.nodes)):
                continue
            with connect(f"{KEY_FILE}{path}", retry_for=CONNECT_TIMEOUT_S, name="penstock look") as client:
                target = str(connection_of(client).session.endpoint)

            context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
            local_socket = context.socket(zmq.ROUTER)
            local_socket.set(zmq.SNDHWM, 0)  # no limit on queued replies
            endpoint = f"ipc://{directory}/relay"
            local_socket.bind(endpoint)
            threading.Thread(target=_relay, args=(local_socket, target, token), daemon=True).start()
            stack.callback(context.term)
            return endpoint
    return ""


def _relay(local_socket: zmq.Socket[bytes], target: str, token: Token) -> None:
    """Forward messages between the clients of `local_socket` and the broker at `target`.

    Each client gets an encrypted connection of its own. The function returns when the ZeroMQ context is terminated.
    """
    keys = pair_of(token.secret)
    poller = zmq.Poller()
    remote_sockets: dict[bytes, zmq.Socket[bytes]] = {}  # by the routing id of the client
    poller.register(local_socket, zmq.POLLIN)

    try:
        while True:
            ready = dict(poller.poll())
            # Forward the broker's replies.
            for route, peer_socket in remote_sockets.items():
                if peer_socket in ready:
                    local_socket.send_multipart([route, *peer_socket.recv_multipart()])

            # Forward a request. A client's first request opens its connection.
            if local_socket in ready:
                route, *frames = local_socket.recv_multipart()
                if route not in remote_sockets:
                    remote_sockets[route] = peer_socket = local_socket.context.socket(zmq.DEALER)
                    peer_socket.curve_publickey = keys.public.encode()
                    peer_socket.curve_secretkey = keys.secret.encode()
                    peer_socket.curve_serverkey = token.address.nodes[target].encode()
                    peer_socket.connect(target)
                    poller.register(peer_socket, zmq.POLLIN)
                with suppress(zmq.Again):  # The program has ended, so the client's request times out.
                    remote_sockets[route].send_multipart(frames, zmq.NOBLOCK)
    except zmq.ContextTerminated:
        for peer_socket in (local_socket, *remote_sockets.values()):
            peer_socket.close(0)
