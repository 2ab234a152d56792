"""A connection that does not wait, however much the other side leaves unread."""

import socket
from selectors import DefaultSelector

from penstock.compute.protocol.frame_stream import FrameStream
from penstock.compute.protocol.frames import Frame, Kind, read, write

LARGE = bytes(4 << 20)


def test_frames_leave_when_there_is_room_and_arrive_in_parts() -> None:
    received: list[Frame] = []
    ours, theirs = socket.socketpair()
    with DefaultSelector() as selector, theirs:
        stream = FrameStream(ours, selector, received.append)

        def turn(timeout_s: float = 10) -> None:
            for key, _ in selector.select(timeout_s):
                key.data()

        for number in range(3):
            stream.send(Frame(Kind.JOBS, batch=number, payload=LARGE))
        data = bytearray()
        while len(data) < 3 * len(LARGE):
            data += theirs.recv(1 << 20)
            turn(0)
        theirs.sendall(Frame(Kind.RESULTS, batch=7, payload=b"abc").encode()[:9])
        turn()
        assert received == []
        theirs.sendall(Frame(Kind.RESULTS, batch=7, payload=b"abc").encode()[9:])
        write(theirs, Frame(Kind.READY))
        turn()
        assert [(frame.kind, frame.batch, bytes(frame.payload)) for frame in received] == [
            (Kind.RESULTS, 7, b"abc"),
            (Kind.READY, 0, b""),
        ]
        theirs.shutdown(socket.SHUT_RDWR)
        turn()
        assert not selector.get_map(), "a closed connection is always readable"
        stream.send(Frame(Kind.JOBS))  # is lost, and raises nothing
        stream.close()


def test_a_frame_that_ends_in_the_middle_is_none() -> None:
    ours, theirs = socket.socketpair()
    with ours:
        theirs.sendall(Frame(Kind.JOBS, payload=b"abc").encode()[:-1])
        theirs.close()
        assert read(ours) is None
