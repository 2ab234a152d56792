"""`explain` reads the Python of a pickled call from its body, and survives a body that it cannot read."""

import msgpack
import pytest

from penstock.client.code.function_jobs import function_job
from penstock.client.jobs.spec import JobSpec
from penstock.protocol.headers import PICKLED
from penstock.protocol.values import pack
from penstock.testing import Broker


def pack_call(appendix):
    return pack({"call": b"." + appendix + len(appendix).to_bytes(4, "big") + b"penstock"})


def explain(body):
    with Broker() as broker, broker.connect() as client:
        client.create_queue("calls")
        job = client._run(client._submit_one(JobSpec("calls", PICKLED, {}, {}), body))
        (reason,) = job.explain()
        return reason.text


def test_a_pickle_with_bytecode_names_its_python():
    _, arguments = function_job(lambda: 1, (), {}, pickled=True)
    assert "it was pickled by Python 3." in explain(pack(arguments))


@pytest.mark.parametrize(
    "body",
    [
        b"\xc1",
        pack([1]),
        pack({"call": b"penstock"}),
        pack_call(b"\xc1"),
        pack_call(b"\x81\x90\x01"),
        pack_call(msgpack.packb([1])),
        pack_call(msgpack.packb({"python": 3})),
    ],
)
def test_a_malformed_body_leaves_the_reason_of_the_broker(body):
    assert explain(body) == explain(pack({"call": b"."}))
