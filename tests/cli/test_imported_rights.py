"""An import gives an admin's rights only to the jobs and schedules that had them."""

import json

import pytest

import penstock
from penstock.cli.local.node_folder import node_token
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.connection.operations import ask

from .conftest import Shell

pytestmark = pytest.mark.slow
USERS = "[security]\nauth = true\n"


def read_token(daemon: PrivateDaemon) -> str:
    return str(node_token(daemon.data, daemon.data / "curve.key_secret"))


@pytest.mark.long
@pytest.mark.parametrize("is_of_last_release", [False, pytest.param(True, marks=pytest.mark.long)])
def test_an_import_keeps_the_rights_of_jobs_and_schedules(is_of_last_release: bool) -> None:
    with PrivateDaemon(USERS) as source, PrivateDaemon(USERS) as target:
        with penstock.connect(token=read_token(source)) as node:
            node.create_queue("q")
            for name in "ana", "gone":
                node.users.add(name, roles=["manager"])
            tokens = {name: node.users.add_token("all", user=name) for name in ("admin", "ana", "gone")}
            tokens |= {"builds": node.users.add_token("builds", ["push:q"], user="admin"), "node": read_token(source)}
            for name, token in tokens.items():
                with penstock.connect(token=token) as client:
                    client.submit("q", {})
                    client.schedules.add(name, "q", {}, every="1d")
            node.users.remove("gone")
        source.stop()

        records = [json.loads(line) for line in Shell("").ok("export", str(source.data)).splitlines()]
        if is_of_last_release:  # Only the job of the node, and that of the removed user, cannot be told apart.
            records = [{name: value for name, value in record.items() if name != "admin"} for record in records]
        text = "".join(f"{json.dumps(record)}\n" for record in records)
        done = Shell("")("import", "--users", stdin=text, PENSTOCK_TOKEN=read_token(target))
        assert done.returncode == 0, done.stderr

        with penstock.connect(token=read_token(target)) as node:
            for name in tokens:
                node.schedules.run(name)
            rights = [node._run(ask("job_info", queue="q", offset=offset))["rights"] for offset in range(10)]
    admins = [offset for offset in range(10) if rights[offset] == "admin"]
    assert admins == ([2, 4] if is_of_last_release else [0, 4, 5, 9])
