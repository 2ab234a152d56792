"""Submitted code has no more rights than its submitter, and cannot change what the pools run."""

import os
import shlex
import shutil
import subprocess
import sys
import traceback
from contextlib import contextmanager

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.cli.local.node_folder import node_token

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs user namespaces")]
PENSTOCK = [sys.executable, "-P", "-m", "penstock"]
UP = ["up", "--allow-commands", "--ranks", "1", "--no-web", "--no-mpi"]
WAIT_S = 100
TASKS = """
import penstock

@penstock.task(queue="chores")
def report():
    with penstock.connect() as client:
        client.create_queue("reports")
        return client.whoami().kind
"""
SAVING_TASK = """
import os, pathlib, sys, penstock

sys.path.insert(0, os.path.dirname(__file__))

@penstock.task(queue="chores", max_failures=1)
def save(path):
    return pathlib.Path(path).write_text("1")
"""
POOLS = """
[[compute.pool]]
tasks = ["chores"]
allow_commands = true
ranks = 1
mpi = "none"

[[compute.pool]]
allow = ["subprocess"]
ranks = 1
mpi = "none"
"""


@contextmanager
def start(directory, *words, settings="", program=PENSTOCK):
    """Run a broker with users and a pool, and yield clients of an admin and of a member, and the admin's variables."""
    (directory / "daemon.toml").write_text(f"[security]\nauth = true\n{settings}")
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
    variables |= {"XDG_CONFIG_HOME": str(directory / "config"), "PENSTOCK_STATE_DIR": str(directory / "state")}
    data, log = directory / "penstock-data", directory / "log"
    with log.open("w") as file:
        command = [*program, *words, "--listen", "tcp://127.0.0.1:*"]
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


def run_script(client, script, *arguments, **options):
    return client.submit_command(["sh", "-c", script, *map(str, arguments)], **options).result(WAIT_S)["stdout"]


def call_shell(client, script):
    body = {"function": "subprocess:getoutput", "args": [script]}
    return client.submit("functions", body, task="penstock.function")


@pytest.mark.long
def test_only_the_commands_of_admins_have_the_key(tmp_path):
    with start(tmp_path, *UP) as (admin, ana, _):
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

        with penstock.connect(token=admin.users.add_token("builds", ["push:commands"])) as builds:
            assert builds.submit_command(look).wait(WAIT_S) == "dead"


@pytest.mark.long
def test_a_confined_command_has_a_token_of_its_submitter(tmp_path):
    script = """
import penstock, sys
client = penstock.connect()
print(client.whoami().user, *client.whoami().scope, client.submit_command(["true"]).id)
try:
    print(client.job(sys.argv[1]).result(5)["stdout"])
except penstock.PermissionDenied:
    print("denied")
"""
    with start(tmp_path, *UP) as (admin, ana, _):
        secret = admin.submit_command(["echo", "secret"])
        secret.wait(WAIT_S)
        command = [sys.executable, "-c", script, secret.id]
        assert ana.submit_command(command).result(WAIT_S)["stdout"] == "ana push:* pull:* commands/2\ndenied\n"
        assert admin.job("commands/2").describe().user == "ana"

        admin.users.set_roles("ana", ["manager"])
        with penstock.connect(token=admin.users.add_token("narrow", ["push:commands"], user="ana")) as narrow:
            assert narrow.submit_command(command).result(WAIT_S)["stdout"] == "ana push:commands commands/4\ndenied\n"
        assert ana.submit_command(command).result(WAIT_S)["stdout"].endswith("secret\n\n")
        assert sum(token.name.startswith("confined") for token in admin.users.tokens()) == 2, "tokens are reused"


@pytest.mark.long
def test_configured_pools_confine_code_and_keep_the_key_for_their_tasks(tmp_path):
    app = tmp_path / "deploy/app"
    app.mkdir(parents=True)
    (app / "chores.py").write_text(TASKS)
    attempts = [
        "cat penstock-data/pools.token", "echo >>chores.py", "touch json.py", "echo >>daemon.toml", "mv ../app ../old",
        "mv ../../deploy ../../old", f"test -w {os.path.dirname(penstock.__file__)}", f"test -w {sys.prefix}",
        shlex.join([*PENSTOCK, "user", "list"]), "touch ../data",
    ]  # fmt: skip
    script = "".join(f"({attempt}) >/dev/null 2>&1 && echo {shlex.quote(attempt)}\n" for attempt in attempts)

    with start(app, "serve", settings=POOLS) as (admin, ana, _):
        wait_until(lambda: len(admin.pools()) == 2, "both pools")
        assert admin.submit("chores", {}).result(WAIT_S) == "node"
        assert run_script(ana, script, cwd=app) == "touch ../data\n"
        assert call_shell(admin, script).result(WAIT_S) == "touch ../data"
        assert run_script(admin, "touch output && echo written", cwd=app) == "written\n"


@pytest.mark.long
def test_the_pool_of_up_lets_calls_write_beside_the_modules_but_not_into_them(tmp_path):
    (tmp_path / "chores.py").write_text(SAVING_TASK)
    (tmp_path / "chores").mkdir()  # This directory is no package.
    (tmp_path / "later").mkdir()
    (tmp_path / "later/__init__.py").touch()
    attempts = ["echo >>chores.py", "mv chores.py old.py", "touch later/x.py", "touch __pycache__/x", "mkdir results"]
    script = "".join(f"({attempt}) 2>/dev/null && echo {shlex.quote(attempt)}\n" for attempt in attempts)

    with start(tmp_path, *UP, "--tasks", "chores", "--allow", "subprocess") as (admin, ana, _):
        for path in "output.csv", "chores/output.csv":
            assert admin.submit("chores", {"path": path}).result(WAIT_S) == 1
        with pytest.raises(penstock.JobFailed) as failure:
            admin.submit("chores", {"path": "chores.py"}).result(WAIT_S)
        assert "read-only for its jobs" in "".join(traceback.format_exception(failure.value))
        assert call_shell(admin, script).result(WAIT_S) == "mkdir results"
        assert run_script(ana, "touch output.csv || echo refused", cwd=tmp_path) == "refused\n"


@pytest.mark.long
def test_a_command_cannot_leave_files_for_the_next_start(tmp_path):
    with start(tmp_path, *UP) as (admin, ana, _):
        run_script(ana, "echo 'raise SystemExit' | tee uuid.py >heapq.py", cwd=tmp_path)
        with pytest.raises(penstock.CommandFailed, match="busy"):
            ana.submit_command(["sh", "-c", "rmdir curve.key_secret"], cwd=tmp_path).result(WAIT_S)
        assert admin.submit_command(["true"]).wait(WAIT_S) == "done"
        refused = subprocess.run([*PENSTOCK, "init"], cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_S)
        assert "stop that broker. If it was killed, run: rmdir curve.key_secret" in refused.stderr
    assert not (tmp_path / "curve.key_secret").exists()
    with start(tmp_path, *UP) as (_, ana, _):
        assert run_script(ana, "echo again") == "again\n"


@pytest.mark.long
def test_a_host_with_only_a_pool_keeps_its_token_from_members(tmp_path):
    with start(tmp_path, "up", "--no-web", "--no-mpi", "--ranks", "1") as (admin, ana, variables):
        admin.create_queue("commands")
        (home := tmp_path / "host").mkdir()
        (home / "token").write_text(admin.users.add_token("host", ["pull:commands"]))
        del variables["PENSTOCK_TOKEN"]
        command = [*PENSTOCK, *UP, "--queue", "commands", "--join", "token"]
        with subprocess.Popen(command, cwd=home, env=variables) as host:
            try:
                look = 'echo "$PENSTOCK_TOKEN"; cat token penstock-data/*.token; true'
                assert run_script(admin, look, cwd=home).count("pstk1_") == 2
                assert run_script(ana, look, cwd=home) == "\n"
            finally:
                host.terminate()


@pytest.mark.long
def test_the_token_of_a_command_ends_soon_after_it_and_with_its_pool(tmp_path):
    def count_tokens(admin):
        return sum(token.name.startswith("confined") for token in admin.users.tokens("ana"))

    with start(tmp_path, *UP) as (admin, ana, _):
        assert run_script(ana, 'echo "$PENSTOCK_TOKEN"').startswith("pstk1_")
        assert count_tokens(admin) == 1
        wait_until(lambda: count_tokens(admin) == 0, "the revocation")
        assert run_script(ana, 'echo "$PENSTOCK_TOKEN"').startswith("pstk1_")
    with start(tmp_path, *UP) as (admin, _, _):
        assert count_tokens(admin) == 0


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("unshare"), reason="needs unshare")
def test_without_namespaces_only_the_code_of_admins_runs(tmp_path):
    limit = 'echo 0 >/proc/sys/user/max_user_namespaces && exec "$@"'  # This affects only the new namespace.
    program = ["unshare", "--map-root-user", "sh", "-c", limit, "sh", *PENSTOCK]
    with start(tmp_path, *UP, "--allow", "subprocess", program=program) as (admin, ana, _):
        admin.users.set_roles("ana", ["manager"])
        for job in ana.submit_command(["touch", "ran"], cwd=tmp_path), call_shell(ana, "touch ran"):
            with pytest.raises(penstock.JobFailed, match=r"cannot confine jobs.*as another system user"):
                job.result(WAIT_S)
            assert job.describe().attempt == 1
        assert not (tmp_path / "ran").exists()
        assert run_script(admin, "echo command") == "command\n"
        assert call_shell(admin, "echo function").result(WAIT_S) == "function"


@pytest.mark.long
@pytest.mark.skipif(os.name == "nt" or os.geteuid() != 0, reason="needs root")
def test_a_confined_command_of_root_cannot_use_the_private_files_of_other_system_users(tmp_path):
    home = tmp_path / "bob"
    home.mkdir(mode=0o700)
    (home / "login").write_text("secret")
    os.chown(home, 1000, 1000)
    data = tmp_path / "penstock-data"

    with start(tmp_path, *UP) as (admin, ana, _):
        admin.configure("commands", max_failures=1)
        assert run_script(admin, 'cat "$0/login"', home) == "secret"
        with pytest.raises(penstock.CommandFailed, match="Permission denied"):
            run_script(ana, 'cat "$0/login"', home)

        # The mounts stay locked, and the parent process, which sees the key, stays out of reach.
        look = ["sh", "-c", 'umount "$0"; cat "$0/pools.token" "/proc/$PPID/root$0/pools.token"', str(data)]
        with pytest.raises(penstock.CommandFailed) as failure:
            ana.submit_command(look).result(WAIT_S)
        assert failure.value.stdout == ""
        assert "Permission denied" in failure.value.stderr


@pytest.mark.long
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


@pytest.mark.long
def test_a_command_in_a_confined_pool_says_so(tmp_path):
    with start(tmp_path, *UP, "--allow", "math") as (admin, ana, _):
        admin.configure("commands", max_failures=1)
        with pytest.raises(penstock.CommandFailed, match="while it was confined"):
            admin.submit_command(["cat", "penstock-data/admin.login"], cwd=tmp_path).result(WAIT_S)

        # Only the commands of admins have the pool's token.
        token_file = run_script(admin, 'printf %s "$PENSTOCK_TOKEN_FILE"')
        look = 'echo "$PENSTOCK_TOKEN"; cat "$0" /proc/$PPID/environ; true'
        assert "pstk1_" in run_script(admin, look, token_file)
        assert run_script(ana, look, token_file) == "\n"
        with pytest.raises(penstock.CommandFailed, match="penstock login"):
            ana.submit_command([*PENSTOCK, "queue", "list"]).result(WAIT_S)
