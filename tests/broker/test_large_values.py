"""A large value lives exactly as long as a job needs it, and only those who may read the job can read it."""

import pytest
from kit.world import Client, World

from penstock.broker.config import Storage
from penstock.broker.node.turn_context import Limits
from penstock.broker.requests import payload_reader
from penstock.broker.state.values import FREED_MAX, LINGER_MS
from penstock.protocol import wire
from penstock.protocol.headers import VALUES
from penstock.protocol.large_values import Ref, is_stub, pack_stub

from .test_access import Office, denied

DATA = bytes(range(256)) * 40
PART = 4096
MINUTE_MS = 60_000


def ref_of(number, owner="-", data=DATA):
    return Ref(f"{owner}/{number:032x}", len(data))


def put(client, ref, data=DATA, queue="q", stop=None, part=PART, **more):
    """Send the parts of a value up to the position `stop`, and return the last reply."""
    args = {"queue": queue, "id": ref.id, "size": ref.size, **more}
    reply = client.do("value_put", **args)
    for at in range(reply.body["stored"], stop or len(data), part) if reply.status == "ok" else ():
        reply = client.do("value_put", wire.pack_payload([data[at : at + part]]), start=at, **args)
    return reply


def submit(client, ref, queue="q", **more):
    """Store a value, submit a job whose body is that value, and end the session's claim."""
    assert put(client, ref, queue=queue).ok == {"stored": len(DATA)}
    reply = client.do("append", wire.pack_payload([pack_stub([ref])]), queue=queue, count=1, **more)
    client.do("value_release", ids=[ref.id])
    return reply


def complete(client, ref, offset=0):
    lease = client.pull("q").ok["lease"]
    put(client, ref, job=[offset, lease])
    return client.do("complete", wire.pack_payload([pack_stub([ref])]), lease=lease, ranges=[[offset, 1]])


def read(client, ref, offset=0, queue="q"):
    reply = client.do("value_read", queue=queue, offset=offset, id=ref.id)
    return reply.bodies[0] if reply.status == "ok" else reply.status


def kept(world):
    """Let the primary delete what it can, and return the ids of the remaining values."""
    world.advance(2_500)
    return [id for id, _ in world.node.context.state.values.all()]


def started(**limits):
    world = World(limits=Limits(**{"session_timeout_ms": 10**10} | limits))
    client = Client(world, "ana")
    client.do("create", name="q", kind="queue", options={"max_failures": 1, "max_kept_arguments": 1000})
    return world, client


def test_rule_39_a_body_is_deleted_when_its_job_is_done_and_a_result_when_it_expires():
    world, ana = started()
    ana.do("configure", name="q", options={"result_ttl_ms": MINUTE_MS})
    body, result = ref_of(1), ref_of(2)
    submit(ana, body)
    assert (kept(world), read(ana, body)) == ([body.id], DATA)
    assert complete(ana, result).status == "ok"
    assert (kept(world), read(ana, body), read(ana, result)) == ([result.id], "NotFound", DATA)
    world.advance(2 * MINUTE_MS)
    assert kept(world) == []


def test_equal_inputs_are_stored_once_and_kept_for_their_last_job():
    world, ana = started()
    submit(ana, ref := ref_of(1))
    assert ana.do("value_put", queue="q", id=ref.id, size=ref.size).ok == {"stored": len(DATA)}
    submit(ana, ref)
    for offset, left in enumerate(([ref.id], [])):
        ana.do("ack", lease=ana.pull("q").ok["lease"], ranges=[[offset, 1]])
        assert kept(world) == left


def test_a_dead_job_keeps_its_values_for_a_year_and_passes_them_to_its_retry():
    world, ana = started()
    body, code = ref_of(1), ref_of(2)
    put(ana, body)
    put(ana, code, code=True)
    ana.append("q", pack_stub([body]), headers=[{VALUES: code.id}])
    ana.do("value_release", ids=[body.id, code.id])
    ana.do("nack", lease=ana.pull("q").ok["lease"], ranges=[[0, 1]])
    world.now_ms += 365 * 24 * 60 * MINUTE_MS
    ana = Client(world, "ana")
    assert kept(world) == [body.id, code.id]
    assert ana.do("job_retry_dead", queue="q").status == "ok"
    assert kept(world) == [body.id, code.id]
    assert (read(ana, body, 1), read(ana, code, 1)) == (DATA, DATA)


def test_a_finished_job_keeps_its_code_so_that_it_can_run_again():
    world, ana = started()
    put(ana, code := ref_of(1), code=True)
    ana.append("q", b"small", headers=[{VALUES: code.id}])
    ana.do("value_release", ids=[code.id])
    ana.do("complete", wire.pack_payload([b"r"]), lease=ana.pull("q").ok["lease"], ranges=[[0, 1]])
    assert kept(world) == [code.id]
    assert ana.do("job_rerun", queue="q", offset=0).ok["offset"] == 1
    ana.do("job_forget", queue="q", offset=0)
    assert (kept(world), read(ana, code, 1)) == ([code.id], DATA)


def test_a_moved_job_keeps_its_value_when_its_first_queue_is_deleted():
    world, ana = started()
    ana.do("create", name="other", kind="queue")
    submit(ana, ref := ref_of(1))
    assert ana.do("move", queue="q", target="other", limit=10).status == "ok"
    ana.do("delete", name="q")
    assert (kept(world), read(ana, ref, queue="other")) == ([ref.id], DATA)
    ana.do("delete", name="other")
    assert kept(world) == []


def test_a_result_queue_keeps_a_result_that_its_job_has_lost():
    world, ana = started()
    ana.do("create", name="results", kind="queue")
    ana.do("configure", name="q", options={"result_queue": "results"})
    ana.append("q", b"small")
    complete(ana, ref_of(1))
    ana.do("delete", name="q")
    assert kept(world) == [ref_of(1).id]
    delivery = ana.pull("results")
    assert delivery.bodies == [DATA]
    ana.do("ack", lease=delivery.ok["lease"], ranges=[[0, 1]])
    assert kept(world) == []


def test_a_schedule_keeps_its_value_until_it_is_removed_and_its_jobs_are_gone():
    world, ana = started()
    put(ana, ref := ref_of(1))
    payload = wire.pack_payload([pack_stub([ref])])
    assert ana.do("schedule_add", payload, name="nightly", queue="q", every_ms=10**8).status == "ok"
    ana.do("value_release", ids=[ref.id])
    assert kept(world) == [ref.id]
    ana.do("schedule_run", name="nightly")
    ana.do("schedule_remove", name="nightly")
    assert (kept(world), read(ana, ref)) == ([ref.id], DATA)
    ana.do("delete", name="q")
    assert kept(world) == []


def test_saving_state_again_frees_the_earlier_state():
    world, ana = started()
    ana.append("q", b"small")
    lease = ana.pull("q").ok["lease"]
    for ref in (ref_of(1), ref_of(2)):
        put(ana, ref, job=[0, lease])
        assert ana.do("job_save", wire.pack_payload([pack_stub([ref])]), queue="q", offset=0, lease=lease).ok == {}
        assert (kept(world), read(ana, ref)) == ([ref.id], DATA)
    assert ana.do("job_saved", queue="q", offset=0).bodies == [DATA]
    ana.do("delete", name="q")
    assert kept(world) == []


def test_rule_39_a_job_cannot_name_a_value_that_is_incomplete_missing_or_of_another_size():
    _, ana = started()
    put(ana, half := ref_of(1), stop=PART)
    put(ana, whole := ref_of(2))
    for ref in (half, ref_of(3), whole._replace(size=5)):
        reply = ana.append("q", pack_stub([ref]))
        assert (reply.status, reply.body["message"]) == ("NotFound", f"the broker lacks the large value {ref.id}")
    assert ana.append("q", b"small", headers=[{VALUES: half.id}]).status == "NotFound"
    assert ana.do("describe", name="q").ok["next"] == 0
    gap = ana.do("value_put", wire.pack_payload([DATA[-10:]]), queue="q", id=half.id, size=half.size, start=2 * PART)
    assert gap.status == "NotFound"


@pytest.mark.parametrize("clean", [True, False])
def test_an_upload_continues_after_a_restart(clean):
    world, ana = started()
    put(ana, ref := ref_of(1), stop=PART)
    world.restart(clean=clean)
    assert kept(world) == [ref.id]
    ana = Client(world, "ana", ana.session)
    submit(ana, ref)
    world.restart(clean=clean)
    assert Client(world, "bob").pull("q").bodies == [DATA]


def test_two_clients_can_write_the_same_value_in_parts_of_different_sizes():
    world, ana = started()
    put(ana, ref := ref_of(1), stop=PART)
    args = {"queue": "q", "id": ref.id, "size": ref.size}
    bob = Client(world, "bob")
    for at in range(0, len(DATA), 3000):
        assert bob.do("value_put", wire.pack_payload([DATA[at : at + 3000]]), start=at, **args).status == "ok"
    submit(ana, ref)
    assert read(bob, ref) == DATA


def test_the_values_of_a_client_that_has_died_are_deleted():
    world, ana = started(session_timeout_ms=MINUTE_MS)
    put(ana, ref_of(1), stop=PART)
    put(ana, whole := ref_of(2))
    world.advance(MINUTE_MS + 2_000)
    assert kept(world) == [whole.id]  # The client may only have been cut off, and then it submits the job next.
    world.advance(LINGER_MS)
    assert kept(world) == []


def test_a_partial_result_is_deleted_when_another_attempt_starts():
    world, ana = started()
    ana.append("q", b"small")
    lease = ana.pull("q").ok["lease"]
    put(ana, first := ref_of(1), stop=PART, job=[0, lease])
    ana.do("release", lease=lease)
    assert kept(world) == [first.id]  # The pool may still reclaim the job.
    complete(ana, second := ref_of(2))
    assert kept(world) == [second.id]
    assert put(ana, first, job=[0, lease]).status == "LeaseLost"


def test_a_value_with_many_parts_is_deleted_by_several_commands():
    world, ana = started()
    put(ana, ref := ref_of(1), part=100)
    before = world.node.context.state.applied
    ana.do("value_release", ids=[ref.id])
    assert kept(world) == []
    assert world.node.context.state.applied - before > len(DATA) // 100 // FREED_MAX + 1


def test_a_client_of_an_earlier_release_gets_the_inline_form_or_an_error():
    _, ana = started(max_message=len(DATA) + 100)
    ana.append("q", b"a", b"b")
    complete(ana, ref := ref_of(1))
    assert ana.do("job_result", queue="q", offset=0).bodies == [DATA]
    assert is_stub(ana.do("job_result", queue="q", offset=0, inline_max=0).bodies[0])
    lease = ana.pull("q").ok["lease"]
    ana.do("complete", wire.pack_payload([pack_stub([ref, ref])]), lease=lease, ranges=[[1, 1]])
    assert ana.do("job_result", queue="q", offset=1).status == "TooLarge"


def test_a_job_without_an_inline_form_waits_for_a_pool_that_reads_values():
    _, ana = started(max_message=len(DATA) - 1)
    put(ana, ref := ref_of(1))
    payload = wire.pack_payload([pack_stub([ref]), b"small"], [{"penstock-task": "fit"}] * 2)
    assert ana.do("append", payload, queue="q", count=2, jobs=True).status == "ok"
    assert ana.pull("q", 2, tasks=["fit"]).offsets == [1]
    assert ana.pull("q", 2, tasks=["fit"], inline_max=100).bodies == [pack_stub([ref])]


def test_a_value_above_the_limit_is_refused_before_its_first_part():
    world, ana = started(max_value=len(DATA) - 1)
    reply = put(ana, ref_of(1))
    assert (reply.status, kept(world)) == ("TooLarge", [])
    assert "max_value" in reply.body["hint"]


def test_the_limits_of_a_queue_count_the_values_of_its_jobs():
    _, ana = started()
    ana.do("configure", name="q", options={"max_bytes": len(DATA) * 3 // 2})
    assert [submit(ana, ref_of(number)).status for number in (1, 2)] == ["ok", "QueueFull"]
    ana.do("create", name="small", kind="queue", options={"max_message": 2000})
    assert submit(ana, ref_of(3), queue="small").status == "TooLarge"


def test_a_pull_counts_the_values_of_its_jobs():
    _, ana = started()
    for number in range(3):
        submit(ana, ref_of(number))
    assert ana.pull("q", 3, bytes=len(DATA) + 100, inline_max=0).offsets == [0]


def test_a_lowered_max_message_still_limits_bodies_and_results():
    assert min(Storage().value_limits) >= 4 << 30
    assert Storage(max_message_bytes=1 << 20).value_limits[1] == 1 << 20
    assert Storage(max_message_bytes=1 << 20, max_value_bytes=1 << 30).value_limits == (1 << 30, 1 << 30)
    _, ana = started(max_body=len(DATA) - 1)
    assert submit(ana, ref_of(1)).status == "TooLarge"


def test_only_those_who_may_read_a_job_can_read_its_values():
    office = Office()
    pia, paul = office["pia"], office["paul"]
    submit(pia, ref := ref_of(1, "pia"))
    paul.append("q", b"his own job")
    readers = {name: read(office[name], ref) for name in ("pia", "lea", "max", "paul", "olga")}
    assert readers == {"pia": DATA, "lea": DATA, "max": DATA, "paul": "PermissionDenied", "olga": "PermissionDenied"}
    assert read(paul, ref, offset=1) == "NotFound"


def test_a_user_cannot_name_write_or_release_the_values_of_another_user():
    office = Office()
    pia, paul = office["pia"], office["paul"]
    put(pia, ref := ref_of(1, "pia"))
    replies = [
        paul.append("q", pack_stub([ref])),
        paul.append("q", pack_stub([ref_of(2, "pia")])),  # The answer does not say whether the value exists.
        paul.append("q", b"small", headers=[{VALUES: ref.id}]),
        put(paul, ref),
        paul.do("value_release", ids=[ref.id]),
    ]
    assert all("paul may not use the large value pia/" in denied(reply) for reply in replies)
    assert kept(office) == [ref.id]


def test_a_stub_in_an_error_does_not_reveal_a_value():
    office = Office()
    submit(office["pia"], ref := ref_of(1, "pia"))
    office.admin.do("role_set", name="lab", grants=["push:r", "pull:r"])
    gil = office["gil"]
    gil.append("r", b"small")
    lease = gil.pull("r").ok["lease"]
    assert gil.do("reject", lease=lease, ranges=[[0, 1]], error=pack_stub([ref])).status == "ok"
    assert gil.do("job_result", queue="r", offset=0).bodies == [pack_stub([ref])]
    assert read(gil, ref, queue="r") == "NotFound"


def test_a_job_whose_values_exceed_the_size_of_a_delivery_is_delivered_alone(monkeypatch):
    monkeypatch.setattr(payload_reader, "DELIVERY_BYTES", len(DATA) // 2)
    client = Client(World(), "ana")
    client.do("create", name="q", kind="queue")
    for number in range(2):
        assert submit(client, ref_of(number)).ok
    assert client.pull("q", 2).offsets == [0]
