"""The broker fits into systemd, and commands work for system users."""

import logging
import math
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.broker import config_file
from penstock.cli.local import systemd
from penstock.client.login import contexts
from penstock.common.stderr_log import BackgroundHandler
from penstock.compute.pool import registry

STUDY = (
    "import math, penstock\nwith penstock.Executor.local(max_workers=1) as e: print(e.submit(math.sqrt, 4).result())"
)


@pytest.mark.slow
def test_a_private_broker_never_speaks_to_systemd():
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0penstock-test-{os.getpid()}")
        variables = os.environ | {"NOTIFY_SOCKET": f"@penstock-test-{os.getpid()}"}
        code = f"{STUDY}\nfrom penstock.broker.daemon.system import tell_systemd; tell_systemd('OWN=1')"
        assert subprocess.check_output([sys.executable, "-P", "-c", code], env=variables, timeout=100) == b"2.0\n"
        assert manager.recv(100) == b"OWN=1"


@pytest.mark.parametrize(("is_journal", "wanted"), [(True, "<4>one\n<4>two\n"), (False, "one\ntwo\n")])
def test_only_the_journal_gets_priorities(tmp_path, monkeypatch, is_journal, wanted):
    with (tmp_path / "stderr").open("w") as stream:
        found = os.fstat(stream.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{found.st_dev}:{found.st_ino + (not is_journal)}")
        monkeypatch.setattr("penstock.common.stderr_log.FLUSH_TIMEOUT_S", math.inf)
        (handler := BackgroundHandler(stream)).emit(logging.makeLogRecord({"msg": "one\ntwo", "levelno": 30}))
        handler.flush()
    assert (tmp_path / "stderr").read_text() == wanted


@pytest.mark.parametrize(
    ("data", "has_old_data", "is_obeyed"),
    [
        ("./penstock-data", True, True),
        ("/srv/queues", False, True),
        ("/srv/queues", True, False),
        ("mine", False, False),
    ],
)
def test_a_unit_obeys_the_configuration_unless_the_broker_would_be_empty(
    tmp_path, monkeypatch, capsys, data, has_old_data, is_obeyed
):
    monkeypatch.setattr(systemd, "DATA", str(tmp_path))
    (tmp_path / ("data.mdb" if has_old_data else "other")).touch()
    (tmp_path / "daemon.toml").write_text(f'[node]\ndata = "{data}"\n')
    unit = systemd.write_unit(tmp_path, tmp_path).read_text()
    assert (" --data " not in unit) == ("warning" not in capsys.readouterr().err) == is_obeyed
    assert ("\nReadWritePaths=/srv/queues\n" in unit) == (is_obeyed and data == "/srv/queues")


def test_the_user_of_the_service_finds_its_pools(monkeypatch):
    monkeypatch.setattr(os, "getuid", lambda: 999)
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/")  # `su` keeps the directory of the previous user.
    monkeypatch.setattr(registry, "_is_owned_by_user", lambda path: path == "/run/penstock")
    assert registry.default_directory() == Path("/run/penstock/pools")


def test_a_closed_working_directory_is_named(monkeypatch):
    def refuse(path):
        raise PermissionError(13, "Permission denied", path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", refuse)
        with pytest.raises(PermissionError, match="working directory") as caught:
            config_file.find_default()
    assert caught.value.filename == os.getcwd()


def test_a_user_without_a_home_has_no_logins(monkeypatch):
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr(os, "getuid", lambda: 2**31 - 7)
    assert contexts.load().tokens == {}
