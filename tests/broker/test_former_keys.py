"""A key that has belonged to one user is never given to another."""

from typing import Any

import msgpack
import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client

from penstock.broker.commands.access import EXPIRED_RETENTION_MS
from penstock.broker.state import access
from penstock.broker.state.access import AccessTable
from penstock.protocol.version import TASKS_PROTOCOL

from .test_audit import Office, key


@pytest.fixture
def office() -> Office:
    office = Office()
    assert office.admin.do("user_set", name="eve", create=True).ok
    assert add(office, "admin", "lasting") == "ok"
    office.admin = Client(office, "lasting", key=key("lasting"))
    return office


def add(office: Office, user: str, name: str, **args: Any) -> str:
    return office.admin.do(
        "key_add", **{"user": user, "public": key(name), "kind": "token", "name": name} | args
    ).status


def revoke(office: Office, name: str) -> None:
    assert office.admin.do("key_remove", public=key(name)).ok


def test_only_its_owner_gets_a_revoked_key_again(office: Office) -> None:
    assert office.ana.do("key_add", public=key("child"), kind="token", name="child").ok
    revoke(office, "ana")
    assert add(office, "eve", "ana") == add(office, "eve", "child") == "AlreadyExists"
    assert add(office, "ana", "ana") == "ok"


def test_a_namesake_does_not_get_the_keys_of_a_deleted_user(office: Office) -> None:
    assert office.admin.do("user_remove", name="ana").status == "ok"
    assert office.admin.do("user_set", name="ana", create=True).ok
    assert add(office, "ana", "ana") == "AlreadyExists"


def test_a_new_password_leaves_the_logins_remembered_but_not_the_old_password(office: Office) -> None:
    for name, kind in (("old", "password"), ("login", "login"), ("new", "password")):
        assert add(office, "ana", name, kind=kind) == "ok"
    assert office.node.context.state.access.former_keys == {2: (key("login"),)}


def test_a_key_that_expired_long_ago_keeps_its_owner(office: Office) -> None:
    assert add(office, "ana", "brief", expires_ms=office.now_ms + 1) == "ok"
    office.skip(EXPIRED_RETENTION_MS + 1)
    assert add(office, "eve", "other") == "ok"
    assert key("brief") not in office.node.context.state.access.keys
    assert add(office, "eve", "brief") == "AlreadyExists"


def test_who_revokes_many_keys_displaces_only_their_own(office: Office, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "FORMER_KEYS_MAX", 3)
    revoke(office, "ana")
    for name in "abcde":
        assert add(office, "eve", name) == "ok"
        revoke(office, name)
    table = office.node.context.state.access
    assert table.former_keys == {2: (key("ana"),), 3: (key("d"), key("e"))}
    assert AccessTable.unpack(msgpack.unpackb(msgpack.packb(table.pack()))).former_keys == table.former_keys


def test_the_log_of_an_earlier_protocol_remembers_nothing(office: Office, monkeypatch: pytest.MonkeyPatch) -> None:
    use_old_protocol(monkeypatch, TASKS_PROTOCOL - 1)
    office.node.context.state.protocol = TASKS_PROTOCOL - 1
    revoke(office, "ana")
    assert len(office.node.context.state.access.pack()) == 6
    assert add(office, "eve", "ana") == "ok"
