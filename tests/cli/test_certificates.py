"""`penstock web` with https."""

import json
import os
import shutil
import signal
import ssl
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from kit.waiting import wait_until

from penstock.cli.local.processes import PENSTOCK

pytestmark = pytest.mark.slow

CERTIFICATES = Path(__file__).parent / "certificates"


@pytest.mark.long
def test_a_renewed_certificate_is_read_on_sighup_and_a_damaged_one_is_not_used(tmp_path: Path) -> None:
    file = tmp_path / "tls.pem"
    shutil.copy(CERTIFICATES / "old.pem", file)
    words = ["web", "--json", "--listen", "127.0.0.1:0", "--endpoint", "tcp://127.0.0.1:1", "--tls-cert", str(file)]
    env = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
    with subprocess.Popen(
        [*PENSTOCK, *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=env
    ) as web:
        assert web.stdout is not None
        assert web.stderr is not None
        try:
            place = urlsplit(json.loads(web.stdout.readline())["url"])
            assert place.port is not None

            def shown() -> str:
                return ssl.get_server_certificate(("127.0.0.1", place.port or 0)).strip()

            wait_until(lambda: shown() in (CERTIFICATES / "old.pem").read_text(), "the server has begun")
            file.write_text("damaged")
            web.send_signal(signal.SIGHUP)
            assert "The certificate stays as it was" in web.stderr.readline()
            assert shown() in (CERTIFICATES / "old.pem").read_text()
            shutil.copy(CERTIFICATES / "new.pem", file)
            web.send_signal(signal.SIGHUP)
            assert "New connections get the certificate" in web.stderr.readline()
            assert shown() in (CERTIFICATES / "new.pem").read_text()
        finally:
            web.terminate()
