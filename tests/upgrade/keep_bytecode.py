"""Keeps what release 0.10.0 has stored under Python 3.11, for the tests of all later Pythons:

    PYTHONPATH=tests .venv/bin/python -P -m upgrade.keep_bytecode PYTHON

PYTHON is a Python 3.11 on which 0.10.0 is installed. The archive has a study whose results contain functions, and the
data directory of a broker with waiting calls and a schedule. `written.json` has the time and the ids of these calls.
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any, Final

from .keep import archive_of
from .keep_study import RUN_S, choose_kept

ARCHIVE: Final = archive_of("0.10.0-python3.11")
STUDY: Final = """\
import penstock


def make_adder(n):
    return lambda x: x + n


def make_model(n):
    class Model:
        def predict(self):
            return n

    return {"model": Model(), "weights": bytes(1 << 20), "score": n / 2}


def make_scaler(n):
    return lambda x: x * n


if __name__ == "__main__":
    with penstock.Executor.local("study", max_workers=1) as executor:
        print([add(1) for add in executor.map(make_adder, range(2))])
        print(executor.submit(make_model, 3).result()["model"].predict())
    with penstock.Executor.local("study", max_workers=1, version="1") as executor:
        executor.submit(make_scaler, 2).result()
"""
# The calls are "direct" if their executor has seen a pool, and have the older format otherwise.
WAITING: Final = """\
import json, os, subprocess, sys, penstock

command = [sys.executable, "-m", "penstock"]
os.environ["PENSTOCK_ENDPOINT"] = f"ipc://{os.getcwd()}/socket"
broker = subprocess.Popen([*command, "serve", "--data=data", "--listen", os.environ["PENSTOCK_ENDPOINT"]])
pool = subprocess.Popen([*command, "pool", "start", "--allow=*", "--ranks=1"])
client = penstock.connect(retry_for=60)
penstock.Executor(pickled=True).submit(abs, 1).result()
seen = penstock.Executor(pickled=True)
seen.submit(lambda: 1).result()
pool.terminate()
pool.wait()

futures = {
    "direct": seen.submit(lambda: 2),
    "older_format": penstock.Executor(pickled=True).submit(lambda: 3),
}
ids = {name: future.job_id for name, future in futures.items()}
call = client.job(ids["direct"]).describe()
client.schedules.add("nightly", "functions", call.arguments, task=call.task, cron="0 0 29 2 *")
with open("written.json", "w") as file:
    json.dump(ids, file)
broker.terminate()
broker.wait()
os._exit(0)  # The executors would wait for their calls.
"""


def unpack(directory: Path) -> dict[str, Any]:
    """Put the script, the study and the data directory into `directory`, and return `written.json`."""
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(directory)
    return json.loads((directory / "written.json").read_text())


def main() -> None:
    (python,) = sys.argv[1:]
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        environment = os.environ | {"PYTHONPATH": ""}
        for script, text in {"functions.py": STUDY, "waiting.py": WAITING}.items():
            (directory / script).write_text(text)
            subprocess.run([python, script], cwd=directory, env=environment, check=True, timeout=RUN_S)
        (directory / "waiting.py").unlink()

        written = json.loads((directory / "written.json").read_text()) | {"at_ms": time.time_ns() // 1_000_000}
        (directory / "written.json").write_text(json.dumps(written))
        with tarfile.open(ARCHIVE, "w:xz", preset=9) as archive:
            archive.add(directory, ".", filter=choose_kept)


if __name__ == "__main__":
    main()
