import importlib.metadata
import re
import shlex
import sys

import pytest
from kit.project import DIRECTORIES, ROOT

from penstock.common import installation
from penstock.common.installation import PACKAGE, install_hint


def test_a_hint_names_the_libraries_of_the_extra_and_this_python() -> None:
    assert install_hint("celery") == f"{shlex.quote(sys.executable)} -m pip install 'celery>=5.7'"


def test_a_hint_can_be_pasted_if_the_environment_has_a_space_in_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/home/of ana/bin/python")
    assert shlex.split(install_hint("otel"))[:2] == ["/home/of ana/bin/python", "-m"]


def test_an_environment_without_pip_was_made_by_uv(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation, "find_spec", lambda name: None)
    assert install_hint("plot").startswith("uv pip install --python ")


def test_without_metadata_the_hint_says_where_to_look(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation, "PACKAGE", "penstock-nowhere")
    assert install_hint("plot") == "install what pyproject.toml lists for the extra 'plot'"


@pytest.mark.slow
def test_all_extras_that_the_code_names_exist() -> None:
    known = importlib.metadata.metadata(PACKAGE).get_all("Provides-Extra") or []
    sources = [path.read_text() for folder in DIRECTORIES for path in (ROOT / folder).rglob("*.py")]
    named = {extra for source in sources for extra in re.findall(r"install_hint\([\"'](\w+)[\"']\)", source)}
    assert {"mpi", "web"} <= named <= set(known)
