"""A restarted pool gets the environment, the modules and the release that its operator means, or says why not."""

import os
import signal
import subprocess

import pytest
from kit.releases import shop  # noqa: F401
from kit.waiting import wait_for_log, wait_until

from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow
# ruff: noqa: F811


def spawn(shop, *words, cwd="."):
    """Start a command that the shop stops at the end, and return its log."""
    log = shop.directory / f"command-{len(shop.pools)}.log"
    with log.open("wb") as file:
        options = {"cwd": shop.directory / cwd, "env": shop.environment, "stdout": file, "stderr": file}
        shop.pools.append(subprocess.Popen([*PENSTOCK, *words], **options))
    return log


def start_up(shop, cwd):
    endpoint = shop.environment["PENSTOCK_ENDPOINT"] = f"ipc://{shop.daemon.folder}/up"
    options = "--tasks=prices", "--ranks=1", "--no-web", f"--data={shop.directory}/data", f"--listen={endpoint}"
    log = spawn(shop, "up", *options, cwd=cwd)
    wait_for_log(log, "ready for")
    return log


def run_job(shop, task="price"):
    return shop.penstock("job", "submit", "prices", "{}", f"--task={task}", "--wait", "--timeout=40s").stdout.strip()


def kill_pool(shop):
    (pool,) = wait_until(shop.list_pools, "the pool is listed")
    os.kill(pool["pid"], signal.SIGKILL)


SETTING = """
os.environ.setdefault("RATE", "%d")

@penstock.task(queue="prices", name="rate")
def rate():
    return int(os.environ["RATE"])
"""


@pytest.mark.long
def test_up_gives_a_release_its_own_settings_and_returns_to_it_if_the_next_release_is_broken(shop):
    for number in 1, 2:
        shop.release(number, f"release-{number}", SETTING % number)
    shop.release(3, "release-3", "def (:")
    shop.point_link("release-1")
    log = start_up(shop, "current")
    shop.point_link("release-2")
    shop.penstock("pool", "restart")
    assert run_job(shop, "rate") == "2"

    shop.point_link("release-3")
    kill_pool(shop)
    wait_for_log(log, f"so it runs the earlier code in {shop.directory}/release-2")
    assert run_job(shop, "rate") == "2"


@pytest.mark.long
def test_up_replaces_a_pool_after_its_directory_was_renamed(shop):
    shop.release(1, "app")
    log = start_up(shop, "app")
    (shop.directory / "app").rename(shop.directory / "renamed")
    kill_pool(shop)
    wait_for_log(log, f"so it runs the earlier code in {shop.directory}/renamed")
    assert run_job(shop) == "1"


def start_with_users(shop, *grants):
    """Start a broker with users and a pool with `pull:prices` and `grants`. Return the variables for a restart."""
    shop.write("daemon.toml", "[security]\nauth = true")
    shop.environment["XDG_CONFIG_HOME"] = str(shop.directory / "config")
    del shop.environment["PENSTOCK_ENDPOINT"]
    shop.write("other.py", "import penstock\n@penstock.task(queue='other')\ndef other(): pass")
    log = spawn(shop, "up", "--data=data", "--listen=tcp://127.0.0.1:*", "--tasks=other", "--ranks=1", "--no-web")
    wait_for_log(log, "Ctrl-C stops both")
    address = shop.penstock("address", "--data=data").stdout.strip()
    login = [*PENSTOCK, "login", address, "--user=admin", "--password-stdin"]
    subprocess.run(login, env=shop.environment, input=(shop.directory / "data/admin.login").read_bytes(), check=True)
    shop.penstock("queue", "create", "prices")
    admin = {"PENSTOCK_TOKEN": shop.penstock("token", "add", "deploy", "--scope=manage:prices").stdout.strip()}
    scopes = [f"--scope={grant}" for grant in ("pull:prices", *grants)]
    shop.environment["PENSTOCK_TOKEN"] = shop.penstock("token", "add", "pool", *scopes).stdout.strip()
    shop.pool("--tasks=prices", queue=False)
    return admin


@pytest.mark.long
def test_a_pool_keeps_running_if_a_new_handler_lacks_a_right(shop):
    admin = start_with_users(shop, "pull:orders")
    for source, output in ("parcels", None), ("orders", "invoices"):
        shop.release(2, more=f"@penstock.handler({source!r}, send_to={output!r})\ndef bill(order): pass")
        error = shop.penstock("pool", "restart", "prices", code=1, **admin).stderr
        assert f"keeps running the old: the handler bill may not use {output or source}" in error
        assert "this token is only for pull:prices, pull:orders" in error
    assert (shop.directory / "pool-1.log").read_text().count("ready for") == 1


@pytest.mark.long
def test_a_pool_keeps_running_if_it_may_not_serve_a_new_queue(shop):
    admin = start_with_users(shop)
    for queue in "missing", "other":
        shop.release(2, more=f"@penstock.task(queue={queue!r})\ndef added(): pass")
        error = shop.penstock("pool", "restart", "prices", code=1, **admin).stderr
        assert "keeps running the old" in error
        assert queue in error
    assert shop.pools[-1].poll() is None


@pytest.mark.long
def test_a_pool_that_was_importing_during_a_deploy_gets_the_new_code_too(shop):
    shop.release(1, "release-1", 'run("import", "import")')
    shop.release(2, "release-2")
    shop.point_link("release-1")
    log = spawn(shop, "pool", "start", "--tasks=prices", "--ranks=1", cwd="current")
    wait_until(shop.starts, "the import starts")
    shop.point_link("release-2")
    shop.open("import")
    wait_for_log(log, "the new code works")
    wait_until(lambda: "ready for" in log.read_text().partition("the new code works")[2], "the restart")
    assert shop.submit().result(60) == 2


@pytest.mark.long
def test_the_command_names_the_directory_of_a_pool_that_knows_no_link(shop):
    shop.release(1, "release-1")
    shop.point_link("release-1")
    shop.environment["PWD"] = "/"
    shop.start(cwd="current")
    assert f"still runs in {shop.directory}/release-1." in shop.penstock("pool", "restart").stderr


@pytest.mark.long
def test_the_trial_does_not_use_the_search_path_that_the_old_code_has_built(shop):
    for number, library in (1, "A = 1"), (2, "B = 2"), (3, "def (:"):
        shop.write(f"library-{number}/rates.py", library)
    shop.release(1, more="sys.path.append(str(HOME / 'library-1'))\nfrom rates import A")
    shop.start()
    shop.release(2, more="sys.path.append(str(HOME / 'library-2'))\nfrom rates import B")
    shop.penstock("pool", "restart")
    shop.release(3, more="sys.path.append(str(HOME / 'library-3'))\nimport rates")
    assert "keeps running the old" in shop.penstock("pool", "restart", code=1).stderr
    assert shop.submit().result(60) == 2


@pytest.mark.long
def test_the_command_says_that_jobs_wait_while_their_only_pool_restarts(shop):
    shop.start()
    shop.hold("long")
    shop.begin_restart("new jobs of prices are waiting")
    shop.open("long")


@pytest.mark.long
def test_the_trial_compiles_a_new_module_unless_nothing_imports_it_or_it_was_already_broken(shop):
    shop.write("tools/__init__.py", "")
    shop.write("tools/old.py", "def (:")
    lazy = "def later():\n    from tools import old, new"
    shop.release(1, more=lazy)
    shop.start()
    shop.write("tools/new.py", "def (:")
    assert "new.py" in shop.penstock("pool", "restart", code=1).stderr

    shop.write("tools/new.py", "")
    shop.write("tools/old.py", "def (:  # It is still broken.")
    shop.write("tools/scratch.py", "def (:")
    shop.penstock("pool", "restart")
