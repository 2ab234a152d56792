"""Whoever misses jobs or is refused learns whether the cause is the token's scope or the right to only own jobs."""

from collections.abc import Iterator

import pytest

import penstock
from penstock.cli.local.node_folder import node_token
from penstock.cli.local.private_daemon import PrivateDaemon

from .conftest import Shell

pytestmark = pytest.mark.slow
shell = Shell("")


@pytest.fixture(scope="module")
def tokens() -> Iterator[dict[str, str]]:
    """Yield tokens for a broker whose queue `study` has a job that belongs to none of their users."""
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        with penstock.connect(token=str(node_token(daemon.data, daemon.data / "curve.key_secret"))) as node:
            node.create_queue("study")
            node.submit("study", {"x": 1})
            node.schedules.add("nightly", "study", {}, every="1d")
            node.users.set_role("students", ["push:study"])
            node.users.add("ana", roles=["students"])
            made = {
                "admin": node.users.add_token("all", user="admin"),
                "narrow admin": node.users.add_token("narrow", ["push:study"], user="admin"),
                "member": node.users.add_token("all", user="ana"),
                "narrow member": node.users.add_token("narrow", ["push:study"], user="ana"),
                "wide member": node.users.add_token("wide", ["pull:*"], user="ana"),
                "elsewhere": node.users.add_token("elsewhere", ["push:other"], user="admin"),
            }
        yield made


@pytest.mark.long_except("list study")
@pytest.mark.parametrize(
    "command",
    [
        "list study",
        "result study --csv -",
        "explain study",
        "cancel study --text nothing",
        "forget study --all",
        "retry study --text nothing",
    ],
)
def test_a_search_without_matches_names_the_limit_of_the_reader(tokens, command):
    notes = {
        who: shell("job", *command.split(), PENSTOCK_TOKEN=tokens[who]).stderr
        for who in ("admin", "member", "narrow admin")
    }
    assert "only your own jobs, because ana lacks the right read:study" in notes["member"]
    assert "only your own jobs, because this token is only for push:study" in notes["narrow admin"]
    assert "your own" not in notes["admin"]


def test_a_list_of_all_queues_names_the_scope(tokens):
    assert "only for push:other" in shell("job", "list", PENSTOCK_TOKEN=tokens["elsewhere"]).stderr


@pytest.mark.parametrize(
    ("who", "names_token", "names_role"),
    [
        ("member", False, True),
        ("wide member", False, True),
        ("narrow admin", True, False),
        ("narrow member", True, True),
    ],
)
def test_a_refusal_names_everything_that_has_to_change(tokens, who, names_token, names_role):
    with penstock.connect(token=tokens[who]) as client, pytest.raises(penstock.PermissionDenied) as refusal:
        client.job("study/0").status()
    assert ("token" in refusal.value.hint, "role" in refusal.value.hint) == (names_token, names_role)


def test_a_schedule_outside_the_scope_looks_like_a_missing_one(tokens):
    hidden, missing = (
        shell("schedule", "show", name, PENSTOCK_TOKEN=tokens["elsewhere"]).stderr for name in ("nightly", "weekly")
    )
    assert "only for push:other" in hidden
    assert hidden == missing.replace("weekly", "nightly")
