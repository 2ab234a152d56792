"""Gives read-only access to a study, whether its program is running or not. The program is never kept waiting."""

from __future__ import annotations

import shutil
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import zmq

from ...broker.offline.backup import back_up
from ...client import connect
from ...client.connection.credentials import mechanism_of
from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...client.login.keys import KEY_FILE
from ...common.errors import AlreadyExists, NotFound, PenstockError
from ...common.sockets.curve import pair_of
from ...executor.study import DATA, READERS_KEY, RUN, user_of
from ...protocol.users.addresses import Token
from ..common import output
from .look import Shown, shown
from .node_folder import ENDPOINT_FILE

REACH_S = 5.0
FOLLOW_S = 0.5


@contextmanager
def shown_study(study: Path) -> Iterator[Shown]:
    """Yield a read-only endpoint for Penstock's directory of a study. Its `moment` is None if the program is running.

    Raises AlreadyExists or StartError if a program on another host has the study, and cannot be reached.
    """
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="penstock-look-")))
        # The broker of a program that was just killed still answers, but is about to exit.
        if endpoint := (user_of(study) and _on_this_host(study)) or _relayed(study, directory, stack):
            yield Shown(endpoint, None)
            return
        if (user := user_of(study)) is not None and user[1] != socket.gethostname():
            raise AlreadyExists(
                f"the study in {study.parent} is in use by process {user[0]} on {user[1]}",
                f"run this command on {user[1]}; a study of Executor.cluster can be seen from any node",
            )
        if shutil.disk_usage(directory).free < 2 * sum(path.stat().st_size for path in (study / DATA).glob("data.*")):
            output.note(f"{directory.parent} has no room for a copy, so no script can open the study in the meantime")
            yield stack.enter_context(shown(study / DATA))
            return
        back_up(study / DATA, directory / DATA)  # Reading the original would keep the next run from starting.
        yield stack.enter_context(shown(directory / DATA, files_in=study / DATA))


@contextmanager
def followed_study(study: Path) -> Iterator[Shown]:
    """Like `shown_study`, but if the program ends in the meantime, the endpoint leads to what it has left."""
    with TemporaryDirectory(prefix="penstock-look-") as directory, ExitStack() as source:
        link, is_over = Path(directory, "socket"), threading.Event()

        def show() -> Shown:
            found = source.enter_context(shown_study(study))
            link.unlink(missing_ok=True)
            link.symlink_to(found.endpoint.removeprefix("ipc://"))
            if found.moment is not None:
                _note_interrupted(found.endpoint)
            return found

        def follow(found: Shown, user: tuple[str, str] | None) -> None:
            while found.moment is None and not is_over.wait(FOLLOW_S):
                if user != user_of(study):
                    source.close()
                    try:
                        user, found = user_of(study), show()
                    except PenstockError as error:
                        output.note(f"the script has ended, and its study cannot be shown: {error}")
                        return
                    if found.moment is not None:
                        output.note("the script has ended: this shows what it has left, and no later changes")

        user, first = user_of(study), show()
        (thread := threading.Thread(target=follow, args=(first, user), name="penstock look")).start()
        try:
            yield first._replace(endpoint=f"ipc://{link}")
        finally:
            is_over.set()
            thread.join()


def _note_interrupted(endpoint: str) -> None:
    with suppress(NotFound), connect(endpoint) as client:
        if any(kind.leased for kind in client.demand(FUNCTIONS_QUEUE)):
            output.note("the script is not running, so the calls that are shown as running were interrupted")


def _on_this_host(study: Path) -> str:
    """Return the endpoint for readers if the study's broker is running on this host, and otherwise ""."""
    with suppress(OSError):
        endpoints = (study / DATA / ENDPOINT_FILE).read_text().splitlines()
        return next((each for each in endpoints if each.endswith("/readers") and mechanism_of(each)), "")
    return ""


def _relayed(study: Path, directory: Path, stack: ExitStack) -> str:
    """Return a local endpoint that leads to the broker of `Executor.cluster` on another host, or "" if none answers."""
    for path in study.glob(f"{RUN}/*/{READERS_KEY}"):
        with suppress(OSError, PenstockError):
            token = Token.parse(path.read_text())
            if not any(map(mechanism_of, token.address.nodes)):
                continue
            with connect(f"{KEY_FILE}{path}", retry_for=REACH_S, name="penstock look") as client:
                target = str(client._connection.session.endpoint)
            context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
            (near := context.socket(zmq.ROUTER)).set(zmq.SNDHWM, 0)
            near.bind(endpoint := f"ipc://{directory}/relay")
            threading.Thread(target=_relay, args=(near, target, token), daemon=True).start()
            stack.callback(context.term)
            return endpoint
    return ""


def _relay(near: zmq.Socket[bytes], target: str, token: Token) -> None:
    """Give each local client an encrypted connection of its own, until the context is terminated."""
    keys, poller = pair_of(token.secret), zmq.Poller()
    far: dict[bytes, zmq.Socket[bytes]] = {}
    poller.register(near, zmq.POLLIN)
    try:
        while True:
            ready = dict(poller.poll())
            for route, each in far.items():
                if each in ready:
                    near.send_multipart([route, *each.recv_multipart()])
            if near in ready:
                route, *frames = near.recv_multipart()
                if route not in far:
                    far[route] = each = near.context.socket(zmq.DEALER)
                    each.curve_publickey, each.curve_secretkey = keys.public.encode(), keys.secret.encode()
                    each.curve_serverkey = token.address.nodes[target].encode()
                    each.connect(target)
                    poller.register(each, zmq.POLLIN)
                with suppress(zmq.Again):  # The program has ended, so the client's request times out.
                    far[route].send_multipart(frames, zmq.NOBLOCK)
    except zmq.ContextTerminated:
        for each in (near, *far.values()):
            each.close(0)
