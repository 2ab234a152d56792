"""Decompresses request bodies."""

import asyncio
import zlib
from typing import Final

from starlette.types import Message, Receive

from .errors import Malformed, Unsupported

ENCODINGS: Final = {"gzip", "x-gzip", "deflate"}
# The most bytes to decompress at once. A small body can expand enormously, and would block other requests.
CHUNK_BYTES: Final = 256 << 10
AUTO_DETECT: Final = zlib.MAX_WBITS | 32  # Makes zlib detect gzip or deflate from the first bytes.


def wrap_decompression(receive: Receive, encoding: str) -> Receive:
    """Wrap `receive` to decompress the body according to its Content-Encoding. Raise Unsupported if that is unknown."""
    names = [name for entry in encoding.lower().split(",") if (name := entry.strip()) not in ("", "identity")]
    if not names:
        return receive
    if len(names) > 1 or names[0] not in ENCODINGS:
        raise Unsupported(f"the body has the encoding {', '.join(names)}", "send it uncompressed, or with gzip")
    return _Decompressor(receive).receive


class _Decompressor:
    def __init__(self, receive: Receive) -> None:
        self._receive = receive
        self._unzip = zlib.decompressobj(AUTO_DETECT)
        self._pending_input = b""  # Input that has been received but not yet decompressed.
        self._has_more = True  # Whether the sender has more input to send.
        self._is_finished = False

    async def receive(self) -> Message:
        """Return the next chunk of the decompressed body. Raise Malformed if the data is invalid or truncated."""
        while not self._is_finished:
            if not self._pending_input and self._has_more:
                message = await self._receive()
                if message["type"] != "http.request":
                    return message
                self._pending_input = message.get("body", b"")
                self._has_more = message.get("more_body", False)

            chunk = self._decompress_chunk()
            # After a full chunk, zlib may have more output even without new input.
            self._is_finished = len(chunk) < CHUNK_BYTES and not self._pending_input and not self._has_more
            if self._is_finished and not self._unzip.eof and self._has_begun:
                raise Malformed("the compressed body is truncated", "send the whole body")
            await asyncio.sleep(0)  # Let other requests run, also between gzip members that are empty.
            if chunk or self._is_finished:
                return {"type": "http.request", "body": chunk, "more_body": not self._is_finished}
        return await self._receive()  # After the body, the only remaining message is the disconnect.

    _has_begun = False  # Whether any input has arrived. An empty body does not count as truncated.

    def _decompress_chunk(self) -> bytes:
        """Decompress up to `CHUNK_BYTES` of output from the pending input, and keep the input that is left over.

        Raise Malformed if the data is invalid.
        """
        self._has_begun = self._has_begun or bool(self._pending_input)
        if self._unzip.eof and self._pending_input:  # A body may consist of several concatenated gzip members.
            self._unzip = zlib.decompressobj(AUTO_DETECT)

        try:
            chunk = self._unzip.decompress(self._pending_input, CHUNK_BYTES)
        except zlib.error as error:
            raise Malformed(
                f"the body cannot be decompressed: {error}", "leave Content-Encoding out, or use gzip"
            ) from None
        # `unconsumed_tail` is the input that did not fit in this chunk. `unused_data` follows the end of a gzip member.
        self._pending_input = self._unzip.unconsumed_tail or self._unzip.unused_data
        return chunk
