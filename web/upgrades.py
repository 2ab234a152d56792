"""Uvicorn's HTTP protocol, changed to read the whole of a request that offers to switch protocols."""

import httptools
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol


class UpgradeIgnoringProtocol(HttpToolsProtocol):
    """An HTTP connection that handles a request with an `Upgrade` header as if it had none (RFC 9110, section 7.8).

    Java's `HttpClient` and `curl --http2` send that header. httptools skips the body of such a request, so the request
    is parsed a second time, without the header.
    """

    _plain_head = b""  # The request line and the headers that wait for their second parsing.

    def data_received(self, data: bytes | memoryview) -> None:
        """Parse `data`. This replaces Uvicorn's loop, which does not reveal where the skipped body starts."""
        if self.parser is None:
            return
        self._unset_keepalive_if_required()

        try:
            while data:
                data = self._parse_until_upgrade(data)
        except httptools.HttpParserError:
            reason = "Invalid HTTP request received."
            self.logger.warning(reason)
            self.send_400_response(reason)

    def _parse_until_upgrade(self, data: bytes | memoryview) -> bytes | memoryview:
        """Parse `data` up to the body of the first request that offers an upgrade, and return the rest."""
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserUpgrade as upgrade:
            body_offset = upgrade.args[0]
        else:
            return b""

        head = self._plain_head
        self._plain_head = b""
        if not head:  # The method is CONNECT. No request follows it, and its response closes the connection.
            self.parser = None  # type: ignore[assignment]
            return b""

        # The old parser would ignore all further data if the request has `Connection: close`.
        self.parser = httptools.HttpRequestParser(self)
        self.parser.set_dangerous_leniencies(lenient_data_after_close=True)  # Uvicorn's own parser has this setting.
        self.parser.feed_data(head)
        return memoryview(data)[body_offset:]

    def on_headers_complete(self) -> None:
        if self.parser.should_upgrade() and self.parser.get_method() != b"CONNECT":
            self._plain_head = self._build_plain_head()
        else:
            super().on_headers_complete()

    def on_message_complete(self) -> None:
        if not self._plain_head:
            super().on_message_complete()

    def _build_plain_head(self) -> bytes:
        """Return the current request's first line and headers, without `Upgrade`."""
        version = self.parser.get_http_version().encode()
        request_line = b"%s %s HTTP/%s\r\n" % (self.parser.get_method(), self.url, version)
        header_lines = [b"%s: %s\r\n" % (name, value) for name, value in self.headers if name != b"upgrade"]
        return b"".join([request_line, *header_lines, b"\r\n"])
