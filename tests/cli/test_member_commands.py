"""A member's command does not act as admin, or else the log and `health --all` name that member."""

import os
import shlex
import subprocess
import sys
from contextlib import contextmanager

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.node_folder import node_token

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs user namespaces")]
PENSTOCK = [sys.executable, "-P", "-m", "penstock"]
UP = ["up", "--allow-commands", "--ranks", "1", "--no-web", "--no-mpi"]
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
        with penstock.connect(token=str(node_token(data, data / "curve.key_secret"))) as node:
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
    with start(tmp_path, *UP) as (admin, ana, variables):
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
        ordinary = ["sh", "-c", 'yes | head -1; echo "$0 $COLOUR $PWD"']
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


@pytest.mark.skipif(os.name == "nt" or os.geteuid() != 0, reason="needs root")
def test_a_confined_command_of_root_uses_the_files_of_other_system_users(tmp_path):
    project = tmp_path / "project"
    project.mkdir(mode=0o700)
    os.chown(project, 1000, 1000)
    data = project / "penstock-data"
    write = ["sh", "-c", 'echo 1 >"$0" && chown 1001:1001 "$0" && stat -c %u:%g . "$0"']
    owners = "1000:1000\n1001:1001\n"

    with start(project, *UP) as (admin, ana, _):
        admin.configure("commands", max_failures=1)
        for name, client in {"control": admin, "confined": ana}.items():
            assert client.submit_command([*write, name], cwd=project).result(WAIT_S)["stdout"] == owners

        # The mounts stay locked, and the parent process, which sees the key, stays out of reach.
        look = ["sh", "-c", 'umount "$0"; cat "$0/pools.token" "/proc/$PPID/root$0/pools.token"', str(data)]
        with pytest.raises(penstock.CommandFailed) as failure:
            ana.submit_command(look).result(WAIT_S)
        assert failure.value.stdout == ""
        assert "Permission denied" in failure.value.stderr


def test_a_failed_command_says_that_it_was_confined(tmp_path):
    (tmp_path / "no-interpreter").write_text("true\n")
    (tmp_path / "no-interpreter").chmod(0o755)

    with start(tmp_path, *UP) as (admin, ana, variables):
        admin.configure("commands", max_failures=1)
        for client, is_confined in (admin, False), (ana, True):
            with pytest.raises(penstock.CommandFailed) as failure:
                client.submit_command(["false"]).result(WAIT_S)
            assert ("confined" in str(failure.value)) == is_confined
            with pytest.raises(penstock.CommandFailed, match="name an interpreter"):
                client.submit_command(["./no-interpreter"], cwd=tmp_path).result(WAIT_S)
            with pytest.raises(penstock.CommandFailed) as failure:
                client.submit_command(["sh", "-c", "kill -INT $$"]).result(WAIT_S)
            assert failure.value.exit_code == -2

        with pytest.raises(penstock.CommandFailed, match="No such file"):
            ana.submit_command(["cat", "pools.token"], cwd=tmp_path / "penstock-data").result(WAIT_S)
        (tmp_path / "penstock-data/inner").mkdir()
        with pytest.raises(penstock.CommandFailed, match="inner: No such file"):
            ana.submit_command(["cat", "../pools.token"], cwd=tmp_path / "penstock-data/inner").result(WAIT_S)

        variables["PENSTOCK_TOKEN"] = admin.users.add_token("laptop", user="ana")
        command = [*PENSTOCK, "job", "run", "--wait", "--array", "1-2", "--", "false"]
        done = subprocess.run(command, env=variables, cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S)
        assert (done.returncode, done.stderr.count("confined")) == (1, 1), done

        for words in "--time-limit 0.2s sleep 60", "sh -c 'kill -KILL $$'", "sh -c 'exit 137'":
            command = [*PENSTOCK, "job", "run", "--wait", *shlex.split(words)]
            done = subprocess.run(command, env=variables, cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S)
            assert done.returncode > 128, done
            assert "hint: the command was confined" not in done.stderr


def test_a_command_in_a_confined_pool_says_so(tmp_path):
    with start(tmp_path, *UP, "--allow", "math") as (admin, _, _):
        admin.configure("commands", max_failures=1)
        with pytest.raises(penstock.CommandFailed, match="while it was confined"):
            admin.submit_command(["cat", "penstock-data/admin.login"], cwd=tmp_path).result(WAIT_S)
