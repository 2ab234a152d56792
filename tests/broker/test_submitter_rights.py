"""A job keeps the rights of the key that submitted it, and no copy of it gains more."""

import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client

from penstock.protocol import wire
from penstock.protocol.version import KEEPING_PROTOCOL

from .test_audit import Office, key

EXPECTED = {"admin": "admin", "whole": "admin", "builds": "scope", "ana": "user"}


def connect(office: Office, name: str, scope: list[str]) -> Client:
    assert office.admin.do("key_add", public=key(name), kind="token", name=name, scope=scope).ok
    return Client(office, name, key=key(name))


def connect_all(office: Office) -> list[Client]:
    return [office.admin, connect(office, "whole", ["admin"]), connect(office, "builds", ["push:q"]), office.ana]


def read_rights(office: Office, offset: int, queue: str = "q") -> str:
    reader = Client(office, "reader", key=key("admin"))
    return reader.do("job_info", queue=queue, offset=offset).ok["rights"]


def add_schedule(client: Client, name: str, **args: object) -> None:
    assert client.do("schedule_add", wire.pack_payload([b"x"]), name=name, queue="q", every_ms=10**8, **args).ok


def run_schedule(office: Office, name: str) -> str:
    return read_rights(office, Client(office, "runner", key=key("admin")).do("schedule_run", name=name).ok["offset"])


@pytest.mark.parametrize("is_clean", [True, False])
def test_jobs_schedules_and_sessions_keep_their_rights_through_a_restart(is_clean: bool) -> None:
    office = Office()
    clients = connect_all(office)
    for name, client in zip(EXPECTED, clients, strict=True):
        assert client.append("q", b"x", headers=[{"rights": "admin"}]).ok
        add_schedule(client, name)
    sessions = {id: session.rights for id, session in office.node.context.state.sessions.items()}

    office.restart(is_clean)
    assert {id: session.rights for id, session in office.node.context.state.sessions.items()} == sessions
    assert [read_rights(office, offset) for offset in range(4)] == [*EXPECTED.values()]
    assert {name: run_schedule(office, name) for name in EXPECTED} == EXPECTED


def test_an_admin_who_retries_reruns_or_moves_a_job_adds_no_rights() -> None:
    office = Office()
    admin = office.admin
    assert connect(office, "builds", ["push:q"]).append("q", b"x").ok
    assert admin.do("reject", lease=admin.pull("q").ok["lease"], ranges=[[0, 1]], reason="bad").status == "ok"
    assert admin.do("job_retry", queue="q", offset=0).ok
    assert admin.do("job_cancel", queue="q", offset=1).ok
    assert admin.do("job_rerun", queue="q", offset=1).ok
    assert admin.append("q", b"control").ok
    assert [read_rights(office, offset) for offset in range(4)] == ["scope", "scope", "scope", "admin"]

    assert admin.do("create", name="other", kind="queue").ok
    assert admin.do("move", queue="q", target="other").ok["moved"] == 2
    assert [read_rights(office, offset, "other") for offset in range(2)] == ["scope", "admin"]


def test_a_promotion_affects_only_later_jobs_and_a_demotion_all() -> None:
    office = Office()
    assert office.ana.append("q", b"before").ok
    assert office.admin.do("user_set", name="ana", roles=["admin"]).ok
    assert office.ana.append("q", b"after").ok
    assert [read_rights(office, offset) for offset in range(2)] == ["user", "admin"]
    assert office.admin.do("user_set", name="ana", roles=["lab"]).ok
    assert read_rights(office, 1) == "user"


def test_a_schedule_gains_rights_only_when_an_admin_adds_it_again() -> None:
    office = Office()
    add_schedule(office.admin, "own")
    add_schedule(office.ana, "given")
    assert office.admin.do("schedule_give", name="given", user="admin").ok
    assert run_schedule(office, "given") == "scope"
    for name, rights in {"own": "admin", "given": "scope", "removed": "scope"}.items():
        backfill = Client(office, f"schedule {name}", key=key("admin"))
        assert read_rights(office, backfill.append("q", b"x").ok["offset"]) == rights

    add_schedule(office.admin, "given", replace=True)
    assert run_schedule(office, "given") == "admin"


def test_a_narrow_token_cannot_resume_the_session_of_its_admin() -> None:
    office = Office()
    builds = connect(office, "builds", ["push:q"])
    session = next(session for session in office.node.context.state.sessions.values() if session.client == "admin")
    assert builds.call("hello", 0, {"version": wire.VERSION, "session": session.token}).status == "SessionExpired"


@pytest.mark.parametrize(
    ("scope", "is_revoked", "rights"),
    [(["pull:q"], False, "admin"), (["push:q"], False, "scope"), (["push:q"], True, "admin"),
     (["push:other"], False, "admin")],
)  # fmt: skip
def test_earlier_jobs_are_in_doubt_if_their_admin_has_a_narrow_token_for_their_queue(
    scope: list[str], is_revoked: bool, rights: str
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        use_old_protocol(patch, KEEPING_PROTOCOL - 1)
        office = Office()
        connect(office, "builds", scope)
        assert office.admin.append("q", b"x").ok
        add_schedule(office.admin, "nightly")
        if is_revoked:
            assert office.admin.do("key_remove", public=key("builds")).ok
        state = office.node.context.state
        assert state.queue("q").submitters.run_at(0)[0].submitter == ("admin", 1), "stored as by the last release"
        assert read_rights(office, 0) == run_schedule(office, "nightly") == rights

    office.advance(1_000)
    assert state.protocol == KEEPING_PROTOCOL
    connect(office, "later", ["push:q"])
    assert run_schedule(office, "nightly") == rights
