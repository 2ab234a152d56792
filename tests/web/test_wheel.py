"""The wheel brings all that the console needs: templates, styles and scripts are no modules, and easily forgotten."""

import json
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
NOT_SOURCE = shutil.ignore_patterns(".*", "__pycache__", "build", "dist", "tests", "examples", "docs")


@pytest.mark.long
def test_the_wheel_serves_the_console_from_an_environment_of_its_own(tmp_path: Path) -> None:
    pip = [sys.executable, "-m", "pip", "--quiet", "--quiet", "--disable-pip-version-check"]
    shutil.copytree(ROOT, tmp_path / "source", symlinks=True, ignore=NOT_SOURCE)
    subprocess.run([*pip, "wheel", "--no-deps", "--wheel-dir", tmp_path, tmp_path / "source"], check=True)
    (wheel,) = tmp_path.glob("*.whl")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "empty"], check=True)
    penstock = tmp_path / "empty" / "bin" / "penstock"
    subprocess.run([*pip, "--python", penstock.with_name("python"), "install", f"{wheel}[web]"], check=True)

    with PrivateDaemon() as daemon:
        command = [penstock, "web", "--listen", "127.0.0.1:0", "--endpoint", daemon.endpoint, "--json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=tmp_path) as web:
            try:
                assert web.stdout is not None
                url, _, key = json.loads(web.stdout.readline())["url"].partition("?key=")
                for path, part in (
                    ("queues", "no queue yet"),
                    ("static/console.js", "EventSource"),
                    ("openapi.json", "3.1"),
                ):
                    request = urllib.request.Request(url + path, headers={"Authorization": f"Bearer {key}"})
                    with urllib.request.urlopen(request, timeout=30) as reply:
                        assert part in reply.read().decode(), path
            finally:
                web.terminate()
