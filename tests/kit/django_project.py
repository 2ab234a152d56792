"""The Django project of docs/integrations/django.md."""

import shlex
import subprocess
import sys

import pytest

from kit.desk import Desk, restartable_daemon
from kit.examples import commands, write_files

MANAGE = (sys.executable, "manage.py")


@pytest.fixture
def project(tmp_path):
    """Follow the page up to its first migration, with a broker of its own."""
    pytest.importorskip("django")
    with restartable_daemon() as daemon:
        desk = Desk(tmp_path, daemon)
        desk.environment["PYTHONUNBUFFERED"] = "1"
        start_project, start_app = (shlex.split(command)[1:] for command in commands("integrations/django.md")[:2])
        desk.run(sys.executable, "-m", "django", *start_project)
        desk.run(sys.executable, *start_app)
        write_files("integrations/django.md", tmp_path)
        yield desk
        desk.close()


def start_pool(project, *options):
    log = project.directory / f"pool-{len(project.pools)}.log"
    with log.open("wb") as file:
        command = [*MANAGE, "penstock_pool", *options]
        project.pools.append(
            subprocess.Popen(command, cwd=project.directory, env=project.environment, stdout=file, stderr=file)
        )
    return log
