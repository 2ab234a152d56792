"""Finds the broker behind an address, which may belong to the broker itself or to the HTTP service in front of it."""

import json
import logging
import re
import selectors
import socket
import time
from http.client import HTTPException, HTTPResponse

from .errors import Invalid, NoBroker

BROKER = "127.0.0.1:7470"  # The address at which `penstock up` starts a broker.
HOW_TO_START = "`python -m log_queue up` or `penstock up` starts one"
HOW_TO_WRITE = f"give HOST:PORT, such as {BROKER}, or the URL that `python -m log_queue up` prints"
PATIENCE_S = 25.0  # Seconds to wait for a broker. This matches the timeout of `penstock.connect`.
WARN_S = 2.0
PAUSE_S = 0.1
GREETING_S = 0.2  # Seconds to wait for a broker's greeting before sending an HTTP request instead.
GREETING = b"\xff"  # The first byte that a broker sends on every connection.
ADDRESS = re.compile(r"(?P<http>http://)?(?P<host>[\w.-]+|\[[\da-fA-F:.]+\]):(?P<port>\d{1,5})(/|/docs/?)?")

log = logging.getLogger("log_queue")


def endpoints_of(address: str) -> str:
    """Return the broker's endpoints for `penstock.connect`. May raise Invalid or NoBroker.

    The default address is known to belong to a broker, so no socket is opened to probe it. This matters under `penstock
    simulate`.
    """
    match = ADDRESS.fullmatch(address)
    if address == BROKER or match is None or not 0 < int(match["port"]) < 2**16:
        return address if "://" in address else f"tcp://{address}"  # `penstock.connect` validates these addresses.
    started, has_warned = time.monotonic(), False
    while True:
        try:
            left_s = max(started + PATIENCE_S - time.monotonic(), PAUSE_S)
            return _ask(match["host"], int(match["port"]), bool(match["http"]), left_s)
        except OSError as error:  # The server may still be starting.
            waited_s = time.monotonic() - started
            if waited_s >= PATIENCE_S:
                raise NoBroker(f"no broker answers at {address}", HOW_TO_START) from error
            if waited_s >= WARN_S and not has_warned:
                log.warning("no broker answers at %s yet (%s); waiting up to %g s", address, error, PATIENCE_S)
                has_warned = True
        except (HTTPException, ValueError, LookupError, TypeError) as error:
            raise Invalid(f"the server at {address} is not a log queue", HOW_TO_WRITE) from error
        time.sleep(PAUSE_S)


def _ask(host: str, port: int, is_http: bool, timeout_s: float) -> str:
    """Ask the server at this port for the broker's endpoints. A broker answers with its greeting instead."""
    with socket.create_connection((host.strip("[]"), port), timeout_s) as connection:
        if is_http or not _speaks_first(connection):
            connection.sendall(b"GET /broker HTTP/1.0\r\n\r\n")
        if connection.recv(1, socket.MSG_PEEK) == GREETING:  # This also detects a broker that was slow to greet.
            return f"tcp://{host}:{port}"
        with HTTPResponse(connection) as response:
            response.begin()
            return ",".join(json.load(response)["endpoints"])


def _speaks_first(connection: socket.socket) -> bool:
    """Return whether the server sends something without being asked. A broker does, and an HTTP server does not."""
    with selectors.DefaultSelector() as selector:
        selector.register(connection, selectors.EVENT_READ)
        return bool(selector.select(GREETING_S))
