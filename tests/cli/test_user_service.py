"""`--systemd` installs `up` or `serve` as a user service, whose unit keeps the link to the current release."""

import os
import shutil
import subprocess

import pytest
from kit.services import read_command, write_stand_ins
from kit.waiting import wait_for_log

from penstock.cli.local.processes import PENSTOCK, stop

pytestmark = pytest.mark.slow

MODEL = "import penstock\n@penstock.task(queue='model')\ndef model(): return 7\n"


@pytest.fixture
def install(tmp_path):
    write_stand_ins(tmp_path / "bin")
    project = tmp_path / "my 100% $HOME lab"
    project.mkdir()
    (project / "model.py").write_text(MODEL)
    variables = {"PATH": f"{tmp_path / 'bin'}:{os.defpath}", "HOME": str(tmp_path), "LAB_PASSWORD": "very secret"}

    def run(*words):
        return subprocess.run(
            [*PENSTOCK, *words], cwd=project, env=variables, capture_output=True, text=True, timeout=60
        )

    run.project, run.variables = project, variables
    return run


@pytest.mark.long
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="this machine has no systemd-analyze")
def test_the_unit_is_valid_and_its_command_runs_only_with_its_data(install, tmp_path):
    options = "--tasks", "model", "--ranks", "1", "--no-mpi", "--listen", "tcp://127.0.0.1:*"
    assert (done := install("up", *options, "--systemd")).returncode == 0, done.stderr
    (unit,) = tmp_path.glob(".config/systemd/user/*.service")
    calls = (tmp_path / "bin/calls").read_text()
    assert all(words in calls for words in ("loginctl enable-linger", f"--user enable {unit}", f"restart {unit.name}"))
    assert not any(word in unit.read_text() for word in ("very secret", "--systemd", "Assert", "ConditionPath"))
    verify = ["systemd-analyze", "--user", "verify", unit]
    checked = subprocess.run(verify, env=install.variables | {"XDG_RUNTIME_DIR": str(tmp_path)}, capture_output=True)
    assert (checked.returncode, checked.stderr) == (0, b"")
    with (log := tmp_path / "log").open("wb") as file:
        service = subprocess.Popen(read_command(unit), cwd=install.project, env=install.variables, stderr=file)
    try:
        wait_for_log(log, "The console in the browser")
        endpoint = (install.project / "penstock-data/endpoint").read_text().split()[0]
        assert install("job", "submit", "model", "{}", "--wait", "--endpoint", endpoint).stdout == "7\n"
        assert f"systemctl --user stop {unit.name}" in install("up", "--systemd").stderr
    finally:
        stop(service)
    assert (install.project / "penstock-data/console.key").read_text().strip() not in log.read_text()
    assert "has data, which this unit" in install("init", ".", "--systemd").stderr
    shutil.rmtree(install.project / "penstock-data")
    assert "a service does not start with other data" in install(*read_command(unit)[len(PENSTOCK) :]).stderr
    assert not (install.project / "penstock-data").exists()


def test_nothing_is_installed_if_the_service_would_end_at_logout(install, tmp_path):
    (tmp_path / "bin/loginctl").write_text("#!/bin/sh\necho Access denied >&2; exit 1\n")
    done = install("serve", "--systemd")
    assert (done.returncode, "sudo loginctl enable-linger" in done.stderr) == (1, True)
    assert not (tmp_path / ".config/systemd").exists()


def test_a_service_that_exits_is_reported_and_stays_installed(install, tmp_path):
    with (tmp_path / "bin/systemctl").open("a") as script:  # The third look finds it waiting for its restart.
        script.write("""[ "$(grep -c is-active "$(dirname "$0")/calls")" != 3 ] || { echo activating; exit 3; }\n""")
    done = install("serve", "--systemd")
    (unit,) = tmp_path.glob(".config/systemd/user/*.service")
    assert (done.returncode, done.stdout, "has been started" in done.stderr) == (1, "", False)
    assert f"journalctl --user-unit {unit.name}" in done.stderr
    assert f"sudo journalctl _SYSTEMD_USER_UNIT={unit.name}" in done.stderr
    assert "disable" not in (tmp_path / "bin/calls").read_text()


def test_the_unit_names_the_link_to_the_current_release(install, tmp_path):
    (link := tmp_path / "current").symlink_to(install.project)
    install.variables.update(PWD=str(link), PYTHONPATH=f"{install.project}/src")
    assert (done := install("up", "--tasks=model", "--systemd")).returncode == 0, done.stderr
    (unit,) = tmp_path.glob(".config/systemd/user/*.service")
    lines = {f"WorkingDirectory={link}", f"Environment=PWD={link}", f"Environment=PYTHONPATH={link}/src"}
    assert lines <= {*unit.read_text().splitlines()}
