"""The CPU time of a submission through a bare pyzmq socket, which is the least that any Python client could use."""

from itertools import count

import zmq

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.protocol import values, wire

from .measure import WAIT_S, Metrics, Sizes, client_cpu


def measure(sizes: Sizes) -> Metrics:
    with PrivateDaemon() as daemon, zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        with penstock.connect(daemon.endpoint) as client:
            client.create_queue("add")
        socket.set(zmq.RCVTIMEO, int(1000 * WAIT_S))
        socket.connect(daemon.endpoint)
        socket.send_multipart(wire.request("hello", 0, {"version": 1, "client": "bare"}))
        socket.recv_multipart()
        sequences, more = count(1), int(zmq.SNDMORE)

        def submit(n: int) -> None:
            args, payload = {"queue": "add", "count": 1, "jobs": True}, wire.pack_payload([values.pack({"n": n})])
            magic, header, _ = wire.request("append", next(sequences), args, payload)
            socket.send(magic, more)
            socket.send(header, more)
            socket.send(payload)
            if (reply := wire.parse_reply([socket.recv(), socket.recv()])).status != "ok":
                raise RuntimeError(f"the broker refused a job: {reply}")

        return client_cpu(submit, sizes)
