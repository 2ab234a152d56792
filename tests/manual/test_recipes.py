"""The study of docs/recipes/study.md computes the right prices, and its table keeps them."""

import csv
import runpy
from math import log
from statistics import NormalDist

import pytest
from kit.examples import write_files

from penstock.cli.jobs.table import save_csv
from penstock.testing import Broker, Ran

pytestmark = pytest.mark.slow


def black_scholes(row):
    """Return the exact price, for a start of 100."""
    sigma, strike = float(row["sigma"]), float(row["strike"])
    d = log(100 / strike) / sigma + sigma / 2
    return 100 * NormalDist().cdf(d) - strike * NormalDist().cdf(d - sigma)


def test_the_study_gives_its_table(tmp_path, monkeypatch):
    write_files("recipes/study.md", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    with Broker() as broker:
        monkeypatch.setenv("PENSTOCK_ENDPOINT", broker.endpoints[0])
        runpy.run_path(str(tmp_path / "submit.py"))
        assert broker.run_tasks("study", "study") == Ran(done=200)
        client = broker.connect()
        client.submit("study", {"sigma": 0.3, "strike": 90.0, "seed": 200, "paths": -1}, max_failures=1)
        assert broker.run_tasks("study", "study") == Ran(failed=1)
        broker.advance("29d")
        client = broker.connect()
        assert save_csv(client.job_array("study/0-200"), str(tmp_path / "study.csv")) == 0
    *rows, failed = csv.DictReader((tmp_path / "study.csv").read_text(encoding="utf-8-sig").splitlines())
    assert [failed["sigma"], failed["strike"], failed["result.price"], failed["paths"]] == ["0.3", "90.0", "", "-1"]
    assert "ValueError: negative dimensions" in failed["error"]
    assert [rows[0]["sigma"], rows[0]["strike"], rows[-1]["strike"]] == ["0.1", "80.0", "120.0"]
    for row in rows:
        assert abs(float(row["result.price"]) - black_scholes(row)) < 5 * float(row["result.error"]) + 1e-9
