"""The loopback server that generated calls ask for a number."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import StreamRequestHandler, ThreadingTCPServer
from threading import Thread


@contextmanager
def serve(changed_questions: set[str]) -> Iterator[int]:
    """Yield the port of a server that answers each line with 2 if it is in `changed_questions` by then, or else 1."""

    class Handler(StreamRequestHandler):
        def handle(self) -> None:
            with suppress(ConnectionResetError):  # A worker that keeps its connection may be killed.
                for line in self.rfile:
                    self.wfile.write(b"2" if line.decode().strip() in changed_questions else b"1")

    with ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
