"""A member's command does not act as admin, or else the log and `health --all` name that member."""

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs user namespaces")]
PENSTOCK = [sys.executable, "-P", "-m", "penstock"]
WAIT_S = 100


@contextmanager
def start(directory, *words, settings=""):
    """Run a broker with users and a pool, and yield clients of an admin and of a member, and the admin's variables."""
    (directory / "daemon.toml").write_text(f"[security]\nauth = true\n{settings}")
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
    variables |= {"XDG_CONFIG_HOME": str(directory / "config"), "PENSTOCK_STATE_DIR": str(directory / "state")}
    data, log = directory / "penstock-data", directory / "log"
    with log.open("w") as file:
        command = [*PENSTOCK, *words, "--listen", "tcp://127.0.0.1:*"]
        process = subprocess.Popen(command, cwd=directory, env=variables, stdout=file, stderr=file)
    try:
        wait_for_log(log, "ready for")
        with penstock.connect(token=(data / "pools.token").read_text()) as node:
            known = {user.name for user in node.users.list()}
            node.users.set_role("runners", ["push:commands"])
            for name, roles in {"ana": ["runners"], "ben": []}.items():
                if name not in known:
                    node.users.add(name, roles=roles)
            tokens = [node.users.add_token(f"test{process.pid}", user=name) for name in ("admin", "ana")]
        with penstock.connect(token=tokens[0]) as admin, penstock.connect(token=tokens[1]) as ana:
            yield admin, ana, variables | {"PENSTOCK_TOKEN": tokens[0]}
    finally:
        process.terminate()
        process.wait(WAIT_S)


def check_health(admin, variables):
    wait_until(admin.pools, "the pool's report")
    return subprocess.run([*PENSTOCK, "health", "--all"], env=variables, capture_output=True, text=True, timeout=WAIT_S)


def test_only_the_commands_of_admins_have_the_key(tmp_path):
    with start(tmp_path, "up", "--allow-commands", "--ranks", "1", "--no-web", "--no-mpi") as (admin, ana, variables):
        admin.configure("commands", max_failures=1)
        look = ["cat", str(tmp_path / "penstock-data/pools.token")]
        assert admin.submit_command(look).result(WAIT_S)["stdout"].startswith("pstk1_")
        job = ana.submit_command(look)
        assert job.wait(WAIT_S) == admin.job(job.id).retry().wait(WAIT_S) == "dead"
        ana.schedules.add("look", "commands", {"command": look}, every="1d", task="penstock.command")
        with pytest.raises(penstock.JobFailed, match="No such file"):
            admin.schedules.run("look").result(WAIT_S)
        with pytest.raises(penstock.JobFailed, match="may not request users"):
            ana.submit_command([*PENSTOCK, "user", "list"]).result(WAIT_S)
        ordinary = ["sh", "-c", 'yes | head -1; echo "$0 $COLOUR $PWD"; env | grep -c PASSED || true']
        own, control = (it.submit_command(ordinary, env={"COLOUR": "red"}).result(WAIT_S) for it in (ana, admin))
        assert (own["stdout"], own["stderr"]) == (control["stdout"], "")
        assert "act as admin" not in check_health(admin, variables).stderr + (tmp_path / "log").read_text()


def test_a_pool_that_confines_nothing_names_the_members(tmp_path):
    settings = '[compute]\nallow_commands = true\nranks = 1\nmpi = "none"\n'
    with start(tmp_path, "serve", settings=settings) as (admin, _, variables):
        done = check_health(admin, variables)
        assert (done.returncode, "warning: ana can act as admin" in done.stderr) == (0, True), done
    with start(tmp_path, "serve", settings=settings):
        wait_for_log(tmp_path / "log", "ana can act as admin")
