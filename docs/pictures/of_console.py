"""The picture of the console: its first page, in a browser."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from playwright.sync_api import sync_playwright

WIDTH, HEIGHT = 1400, 900
WATCH_MS = 58_000  # the page keeps the figures of its charts while somebody looks


def take(endpoints: list[str], folder: Path) -> None:
    """Write console.png into the directory."""
    command = [sys.executable, "-m", "penstock.cli", "web", "--json", "--listen", "127.0.0.1:0"]
    variables = os.environ | {"PENSTOCK_ENDPOINT": " ".join(endpoints)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=variables) as web, sync_playwright() as playwright:
        try:
            assert web.stdout is not None
            url = json.loads(web.stdout.readline())["url"]
            browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
            page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, color_scheme="light", locale="en-GB")
            page.goto(url)
            page.wait_for_timeout(WATCH_MS)
            page.screenshot(path=folder / "console.png")
            browser.close()
        finally:
            web.terminate()
