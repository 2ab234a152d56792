"""Connections that go through `ssh`, for addresses such as "ssh://ana@login.example.org".

    libzmq ── loopback ── SshLink ── ssh ══ network ══ sshd ── penstock relay ── the socket of the broker

Each connection runs its own `ssh`, with the user's configuration. When that exits, libzmq loses its connection, and the
session reconnects as after any other loss.

libzmq needs something to connect to, and on Windows that must be TCP. So a link listens on loopback and acts as a SOCKS
proxy (RFC 1928). The host name that libzmq asks for is a secret, which keeps other users of the machine out.
"""

__lazy_modules__ = [
    "concurrent.futures",
    "hmac",
    "subprocess",
    "tempfile",
    "penstock.client.connection.ssh_command",
    "penstock.client.connection.ssh_prompts",
]

import atexit
import hmac
import os
import random
import secrets
import shutil
import socket
import subprocess
import threading
import time
import weakref
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, suppress
from tempfile import TemporaryFile
from typing import IO

from ...common.errors import NotFound, PenstockError, Timeout, Unauthenticated
from ...common.text.endpoints import Endpoint
from ...common.text.ssh_addresses import is_ssh, read_ssh
from .forks import after_fork_in_child
from .ssh_command import (
    FAREWELL,
    LOGIN_S,
    RELAY_MARK,
    SSH_FAILED,
    Settings,
    build_ssh_command,
    explain_failure,
    format_manual_command,
    has_proxy,
    is_shared,
    read_ssh_settings,
    was_unreachable,
)
from .ssh_prompts import environment_without_prompts
from .steps import Steps, Wait

INTERACTIVE_LOGIN_S = (
    5.0  # a login that takes longer may have waited for a person, for example to confirm it on a phone
)
SHARED_S = 5.0  # how long a shared connection may stay silent before a login in the background bypasses it
UNUSED_S = 10.0  # how long an SshLink waits for libzmq to connect to it
HANDSHAKE_S = 1.0  # the timeout of the local SOCKS handshake with libzmq
RESTORE_S = 0.05  # the time that ssh gets to restore the terminal before it is killed
FAREWELL_S = 0.2
END_S = 10.0  # how long ssh may keep running after its output has ended
# back-off between failed logins, since servers ban rapid retries
PAUSE_FIRST_S = 0.25
PAUSE_MAX_S = 10.0
REFUSED_PAUSE_S = 30.0  # the pause after a permanent failure, such as a refused key
CHUNK_BYTES = 2**18
GREETING_BYTES = 32  # the length of the start of a node's ZMTP greeting, up to and including its security mechanism


class SshLogins:
    """The SSH state of one client across reconnects: past failures, and logins in progress."""

    def __init__(self) -> None:
        # whether ssh may prompt; false after the first login, since later prompts would disturb the terminal
        self.may_ask = True
        # The outcome of the first login to each endpoint: a permanent error, or None.
        self.first_outcomes: dict[str, PenstockError | None] = {}
        self._failures: Counter[str] = Counter()  # the number of consecutive failed logins, by endpoint
        self._reached: set[str] = set()  # endpoints that have been reached at least once
        self._pending_links: dict[str, SshLink] = {}  # logins in progress that the session stopped waiting for
        # why a login failed that may have asked the user something, by endpoint
        self._prompted_failures: dict[str, str] = {}
        self.bypasses = 0  # the number of silent shared connections since a separate connection last helped
        self._last_failure = ""  # why the last login failed
        self._is_closed = False

    def link_to(self, endpoint: str) -> SshLink:
        """Return an SshLink to this endpoint. If an earlier login to the endpoint is still in progress, reuse it."""
        link = self._pending_links.pop(endpoint, None)
        if link is not None and link.is_stale:
            link.end()
            link = None
        if link is None:
            link = SshLink(endpoint, self, self._pause_s(endpoint) * random.uniform(0.5, 1.0))
        return link

    def may_ask_for(self, endpoint: str) -> bool:
        """Return whether a login to this endpoint may prompt. The user is asked during one login at most."""
        return self.may_ask and endpoint not in self._prompted_failures

    def _pause_s(self, endpoint: str) -> float:
        failures = self._failures[endpoint]
        if failures and self.first_outcomes[endpoint] is not None:
            return REFUSED_PAUSE_S
        doublings = min(failures, 64)  # A float overflows after about a thousand.
        return min(PAUSE_MAX_S, PAUSE_FIRST_S * 2.0**doublings) if failures else 0.0

    def wait_for_login(self, endpoints: Sequence[str]) -> Steps[None]:
        """Wait for the first ssh login, which may prompt the user.

        Raise the error if all endpoints fail permanently.
        """
        if self.may_ask and all(map(is_ssh, endpoints)):
            # Wait until every endpoint has an outcome, or any outcome is None, which means a success or a temporary
            # failure.
            yield Wait(
                lambda: self.first_outcomes.keys() >= {*endpoints} or None in self.first_outcomes.values(), LOGIN_S
            )

        errors = [self.first_outcomes.get(endpoint) for endpoint in endpoints]
        if errors[0] is not None and all(errors):
            raise errors[0]

    def add_failure_hint(self, error: PenstockError | None) -> PenstockError | None:
        """Return `error`. If it is a Timeout, add the reason for the last ssh failure as its hint."""
        return (
            Timeout(error.message, self._last_failure) if isinstance(error, Timeout) and self._last_failure else error
        )

    def record_login(self, endpoint: str, reason: str, error: PenstockError | None, has_asked: bool = False) -> None:
        """Record the outcome of a login, which decides the pause before the next one and whether it may prompt.

        `reason` is "" for a success, and `error` is set for a permanent failure. `has_asked` is true if a failed login
        may have asked the user something.
        """
        is_up = not reason

        # After a failed login that may have prompted, later logins must not prompt. Remember its reason for them.
        if has_asked:
            self._prompted_failures[endpoint] = reason
        elif (
            isinstance(error, Unauthenticated) and endpoint in self._prompted_failures and endpoint not in self._reached
        ):
            reason = self._prompted_failures[endpoint]  # this login was refused only because it could not prompt again

        if is_up:
            self._reached.add(endpoint)
        elif endpoint in self._reached and isinstance(error, NotFound):
            error = None  # the endpoint worked before, so treat the failure as temporary

        self._failures[endpoint] = 0 if is_up else self._failures[endpoint] + 1
        self._last_failure = reason
        self.may_ask = self.may_ask and not is_up  # After the first success, ssh never prompts again.
        # A temporary failure does not replace an earlier outcome.
        if is_up or error is not None or endpoint not in self.first_outcomes:
            self.first_outcomes[endpoint] = error

    def keep(self, link: SshLink) -> bool:
        """Keep an unused ssh login for the next connection attempt. Return False if the client is closed."""
        if not self._is_closed:
            self._pending_links[link.endpoint] = link
        return not self._is_closed

    def close(self) -> None:
        self._is_closed = True
        while self._pending_links:
            self._pending_links.popitem()[1].end()


class SshLink:
    """One ssh process, and the local SOCKS proxy through which libzmq uses it.

    After the login, libzmq connects to `resolved_endpoint` through the address `proxy`. If the login fails,
    `failure_reason` says why. `is_done`, `fd` and `consume_signal` work as in HostSearch. `greeting` has the first
    bytes that the broker has sent.
    """

    def __init__(self, endpoint: str, logins: SshLogins, pause_s: float = 0.0) -> None:
        """Start a thread that waits for `pause_s` and then logs in with ssh."""
        self.endpoint = endpoint
        self.resolved_endpoint: Endpoint | None = None
        self.failure_reason = ""
        self.proxy = ""
        self.greeting = b""
        self.is_done = False
        self._logins = logins
        self._pause_s = pause_s
        self._address = read_ssh(endpoint)
        self._is_taken = False  # whether a socket has started to use this link
        self._is_broken = False  # whether the output of ssh has ended
        self._stop_event = threading.Event()  # set by `end`
        self._lock = threading.Lock()  # guards `_process` and `_socket` against a concurrent call of `end`
        self._process: subprocess.Popen[bytes] | None = None
        # the proxy's listening socket at first, and later its connection to libzmq
        self._socket: socket.socket | None = None
        self._sender: threading.Thread | None = None  # forwards the bytes from libzmq to ssh
        self._reader, self._writer = socket.socketpair()  # signals the end of the login
        self.fd = self._reader.fileno()
        self._thread = threading.Thread(target=self._run, name="penstock-ssh", daemon=True)
        _links.add(self)
        self._thread.start()

    @property
    def is_stale(self) -> bool:
        """Whether ssh has logged in and then exited, so that this object cannot be reused."""
        return self.resolved_endpoint is not None and not self._thread.is_alive()

    def consume_signal(self) -> None:
        """Mark this ssh connection as in use, and read the byte on `fd` that signalled the end of the login."""
        self._is_taken = True
        self._reader.recv(1)

    def close(self) -> None:
        """Stop ssh if its connection was in use. A login that is still in progress is kept for the next attempt."""
        if self._is_taken or not self._logins.keep(self):
            self.end()

    def end(self) -> None:
        """Stop the ssh process. Other sessions that share its connection (ControlMaster) continue."""
        self._stop_event.set()
        with self._lock:
            if self._socket is not None:
                # After the login, shutting down the socket ends the forwarding, and ssh exits when its input is closed.
                with suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RDWR)
            elif self._process is not None:
                self._process.terminate()  # SIGTERM first, so that a password prompt can restore the terminal's echo
                time.sleep(RESTORE_S)
                self._process.kill()
        if self._sender is not None:
            self._sender.join(FAREWELL_S)  # give the sender thread time to send FAREWELL before the program exits
        self.unwatch()

    def unwatch(self) -> None:
        """Close the descriptor `fd`, which signals the end of the login, once the caller has stopped polling it."""
        with self._lock:
            self._reader.close()
            self._writer.close()

    def forget(self) -> None:
        """Close the inherited descriptors in the child of a fork, so that the parent can still end the connection."""
        if self._socket is not None:
            self._socket.close()
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()
            # ssh is not a child of the forked process, so mark it as exited to avoid waiting for it
            self._process.returncode = 0

    # -- in a thread of its own --------------------------------------------------------------------------------------

    def _run(self) -> None:
        """Wait for the pause, log in, and serve the connection until it ends. Runs in the link's thread."""
        if self._stop_event.wait(self._pause_s):
            return
        if shutil.which("ssh") is None:
            missing_error = NotFound("ssh is not installed on this machine", "install the OpenSSH client")
            self._finish(missing_error.message, missing_error)
            return

        try:
            may_ask = self._logins.may_ask_for(self.endpoint)
            settings = read_ssh_settings(self._address, may_ask)
            if not self._log_in(settings, may_ask, may_share=True):
                # The user's shared connection (ControlMaster) is silent, so open a separate connection.
                self._log_in(settings, may_ask, may_share=False)
        except OSError as error:  # for example, no file descriptor is left
            self._finish(f"cannot start ssh: {error}", None)

    def _log_in(self, settings: Settings, may_ask: bool, may_share: bool) -> bool:
        """Run ssh once, serve the connection until it ends, and record any failure.

        Return False if a shared connection (ControlMaster) stays silent, so that the caller can try again without
        `may_share`. Return True in all other cases, even if the login fails. With `may_ask`, ssh may prompt the user.
        """
        started_s = time.monotonic()
        with TemporaryFile() as stderr, ExitStack() as login_stack:
            process = self._start_ssh(settings, may_ask, may_share, stderr, login_stack)
            if process is None:  # The link has been ended meanwhile.
                return True
            assert process.stdin is not None
            assert process.stdout is not None

            # Wait for the login. Limit the wait if a shared connection may be in use and nobody is being prompted.
            is_watched = may_share and not may_ask and "controlpath" in settings
            # The remote script prints an empty line as soon as it starts.
            first_byte = self._read_first_byte(process, process.stdout) if is_watched else process.stdout.read(1)
            login_stack.close()
            if first_byte is None:  # The shared connection is silent.
                process.stdin.close()
                return False

            # Forward bytes until the connection ends. `is_up` means that the remote relay has started.
            with process.stdout as ssh_output:
                is_up = _skip_greeting(ssh_output, first_byte)
                if is_up and not may_share:
                    self._logins.bypasses = 0  # A separate connection has helped, so reset the time limit.
                if not is_up or not self._serve(ssh_output, process.stdin):
                    process.stdin.close()
                code = _wait_or_kill(process)

            stderr.seek(0)
            stderr_text = stderr.read().decode(errors="replace")

        # Record why the connection has ended, or why the login has failed.
        reason, error = explain_failure(self._address, code, stderr_text)
        if is_up:
            self.failure_reason = reason if code else ""
            self._close_socket()
        elif not may_share:
            exit_command = format_manual_command(self._address, "-O", "exit")
            advice = f"the shared ssh connection does not answer: run `{exit_command}` and log in again"
            self._finish(f"{reason}; {advice}", error)
        else:
            has_asked = may_ask and not was_unreachable(settings, stderr_text)
            if has_asked and error is None and code == SSH_FAILED:
                error = self._refuse_slow_login(reason, started_s)
            self._finish(reason, error, has_asked)
        return True

    def _refuse_slow_login(self, reason: str, started_s: float) -> Unauthenticated | None:
        """Return a permanent error if a failed login took so long that it may have waited for a person, or else None.

        Such a login must not be repeated, because even without prompts it could send another request to a phone.
        """
        if time.monotonic() - started_s <= INTERACTIVE_LOGIN_S:
            return None
        return Unauthenticated(
            f"the login to {self._address.host} was not completed: {reason}",
            f"try again, or check that this works: {format_manual_command(self._address)}",
        )

    def _start_ssh(
        self, settings: Settings, may_ask: bool, may_share: bool, stderr: IO[bytes], login_stack: ExitStack
    ) -> subprocess.Popen[bytes] | None:
        """Start ssh and return its process, or return None if `end` has been called.

        `login_stack` gets the resources that ssh needs only until it has logged in.
        """
        # A jump host ignores BatchMode, so its prompts have to be suppressed through the environment.
        suppresses_prompts = not may_ask and has_proxy(settings)
        environment = login_stack.enter_context(environment_without_prompts()) if suppresses_prompts else None
        with self._lock:
            if self._stop_event.is_set():
                return None
            process = self._process = subprocess.Popen(
                build_ssh_command(self._address, may_ask, settings=settings, may_share=may_share),
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env=environment,
                start_new_session=suppresses_prompts,
                # On Windows, a separate process group keeps Ctrl-C from reaching ssh.
                creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
            )
        return process

    def _read_first_byte(self, process: subprocess.Popen[bytes], ssh_output: IO[bytes]) -> bytes | None:
        """Read one byte. Stop ssh and return None if a shared connection is silent, as after a change of network.

        The shared connection belongs to the user, and is left alone. It may only be slow, so the time limit doubles
        until a separate connection has helped.
        """
        # The shared connection holds the pipe open even after ssh is killed, so only a thread can wait for it.
        byte_future: Future[bytes] = Future()
        threading.Thread(
            target=lambda: byte_future.set_result(ssh_output.read(1)), name="penstock-ssh-wait", daemon=True
        ).start()

        wait([byte_future], min(LOGIN_S, SHARED_S * 2**self._logins.bypasses))
        # Keep waiting for the byte unless a shared connection exists. `is_shared` runs ssh and takes time, so check
        # again afterwards whether the byte has arrived.
        if byte_future.done() or not is_shared(self._address) or byte_future.done():
            return byte_future.result()

        # Give up on this ssh. Its output is closed once the thread's read has returned.
        self._logins.bypasses += 1
        process.kill()
        process.wait()
        byte_future.add_done_callback(lambda _: ssh_output.close())
        return None

    def _serve(self, ssh_output: IO[bytes], ssh_input: IO[bytes]) -> bool:
        """Report the successful login, accept libzmq's connection, and forward bytes until one side closes.

        Return False if libzmq never connects, and True otherwise.
        """
        secret = f"x{secrets.token_hex(16)}"
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.proxy = f"127.0.0.1:{listener.getsockname()[1]}"
            # libzmq asks the proxy for this endpoint. Its host name is the secret, and its port does not matter.
            self.resolved_endpoint = Endpoint(secret, "1")
            self._set_socket(listener)
            self._finish("", None)  # No reason and no error: the login has succeeded.
            zmq_connection = _accept(listener, secret)
            self._set_socket(zmq_connection)
        if zmq_connection is None:
            return False

        # Another thread forwards from libzmq to ssh, and this thread forwards from ssh to libzmq.
        self._sender = threading.Thread(
            target=self._send, args=(zmq_connection, ssh_input), name="penstock-ssh-send", daemon=True
        )
        self._sender.start()
        with suppress(OSError):
            while data := ssh_output.read(CHUNK_BYTES):
                # Keep the start of the broker's greeting, from which a failed handshake can be diagnosed.
                if len(self.greeting) < GREETING_BYTES:
                    self.greeting += data[:GREETING_BYTES]
                zmq_connection.sendall(data)
            self._is_broken = True
        return True

    def _send(self, zmq_connection: socket.socket, ssh_input: IO[bytes]) -> None:
        """Forward libzmq's bytes to ssh until libzmq disconnects, and then close ssh's stdin."""
        with suppress(OSError), ssh_input:
            while data := zmq_connection.recv(CHUNK_BYTES):
                write_all(ssh_input.fileno(), data)
            # A broken connection may still deliver a farewell, which would cost the client its leases.
            if self._stop_event.is_set() and not self._is_broken:
                write_all(ssh_input.fileno(), FAREWELL)

    def _set_socket(self, new_socket: socket.socket | None) -> None:
        with self._lock:
            self._socket = new_socket
            if new_socket is not None and self._stop_event.is_set():
                with suppress(OSError):
                    new_socket.shutdown(socket.SHUT_RDWR)

    def _close_socket(self) -> None:
        with self._lock:
            if self._socket is not None:
                with suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RDWR)  # wake the thread that is blocked reading from the socket
                self._socket.close()
            self._socket = None

    def _finish(self, reason: str, error: PenstockError | None, has_asked: bool = False) -> None:
        """Record the outcome of the ssh login, and make `fd` readable. `reason` is the reason for a failure, or ""."""
        self.failure_reason = reason
        self._logins.record_login(self.endpoint, reason, error, has_asked)
        with self._lock:
            self.is_done = True
            if not self._stop_event.is_set():
                self._writer.send(b"1")


def _skip_greeting(ssh_output: IO[bytes], seen: bytes) -> bool:
    """Skip what the remote login shell prints, up to RELAY_MARK. Return False if that marker never comes.

    `seen` is the output that has already been read.
    """
    while data := ssh_output.read(1):  # one byte at a time, to leave the broker's bytes unread
        seen = (seen + data)[-len(RELAY_MARK) :]  # keep only as many bytes as the marker has
        if seen == RELAY_MARK:
            return True
    return False


def _accept(listener: socket.socket, secret: str) -> socket.socket | None:
    """Accept the SOCKS connection that asks for the secret host name, and close all others.

    Return None after UNUSED_S, or if the listener is shut down.
    """
    deadline_s = time.monotonic() + UNUSED_S
    with suppress(OSError):
        while (remaining_s := deadline_s - time.monotonic()) > 0:
            listener.settimeout(remaining_s)
            connection, _ = listener.accept()
            connection.settimeout(HANDSHAKE_S)
            with suppress(OSError):
                if _check_socks_secret(connection, secret):
                    connection.settimeout(None)
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    return connection
            connection.close()
    return None


def _check_socks_secret(connection: socket.socket, secret: str) -> bool:
    """Perform the server's side of a SOCKS handshake, and return whether the client asked for the secret host."""
    # The client sends the SOCKS version and its authentication methods. Answer with version 5, no authentication.
    _, method_count = _receive_exactly(connection, 2)
    _receive_exactly(connection, method_count)
    connection.sendall(b"\x05\x00")

    # The request has five bytes, of which the last is the length of the host name. The name and a port follow.
    request_head = _receive_exactly(connection, 5)
    host = _receive_exactly(connection, request_head[4])
    _receive_exactly(connection, 2)

    # The first four bytes must mean: version 5, connect, reserved, and an address that is a host name.
    if request_head[:4] != b"\x05\x01\x00\x03" or not hmac.compare_digest(host, secret.encode()):
        return False
    connection.sendall(b"\x05\x00\x00\x01" + bytes(6))  # success, with the IPv4 address and port all zeros
    return True


def request_socks_host(host: str, proxy: socket.socket) -> None:
    """Perform the client's side of a SOCKS handshake, as libzmq does. Raises OSError."""
    proxy.sendall(b"\x05\x01\x00")
    _receive_exactly(proxy, 2)
    proxy.sendall(b"\x05\x01\x00\x03" + bytes([len(host)]) + host.encode() + b"\x00\x01")
    _receive_exactly(proxy, 10)


def _receive_exactly(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (part := connection.recv(size - len(data))):
            raise ConnectionError("it ended")
        data += part
    return data


def write_all(fd: int, data: bytes) -> None:
    """Write all of `data`, even if a signal interrupts a write."""
    unwritten = memoryview(data)
    while unwritten:
        unwritten = unwritten[os.write(fd, unwritten) :]


def _wait_or_kill(process: subprocess.Popen[bytes]) -> int:
    try:
        return process.wait(END_S)
    except subprocess.TimeoutExpired:
        process.kill()
        return process.wait()


_links: weakref.WeakSet[SshLink] = weakref.WeakSet()


def _end_all() -> None:
    for link in list(_links):
        link.end()


def _forget_all() -> None:
    for link in list(_links):
        link.forget()


atexit.register(_end_all)
after_fork_in_child(_forget_all)
