"""Builds a dead job whose saved step came from an old result of its parent."""

import penstock
from penstock.client.session.request import Request
from penstock.protocol import values, wire


def make_outdated_job(client: penstock.Client, parents: str, children: str, new_result: int = 2) -> penstock.Job:
    """Return the dead job. Its parent has first returned 1, and then `new_result`."""

    def complete_parent(result: int) -> None:
        with client.consumer(parents, prefetch=0) as consumer:
            consumer.receive(timeout=60).complete(result).wait()

    def save_step(message: penstock.Message):
        args = {"queue": children, "offset": message.offset, "lease": message.lease, "name": "pay"}
        yield Request("job_save", args, wire.pack_payload([values.pack(1)]))

    for queue in (parents, children):
        client.create_queue(queue, exist_ok=True)
    parent = client.submit(parents, {})
    child = client.submit(children, {"amount": parent})
    complete_parent(1)
    with client.consumer(children, prefetch=0) as consumer:
        message = consumer.receive(timeout=60)
        client._run(save_step(message))
        message.reject().wait()

    client.job_array(parent.id).retry(status="done")
    complete_parent(new_result)
    return child
