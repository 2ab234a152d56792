"""What the README shows, from the installation on, with each thing that can be installed: `make release`.

These are the packages that were just built, the repository as a Git URL, and a clone of it. The last two are the commit
HEAD: changes that are not committed are not in them.
"""

import os
import subprocess
from pathlib import Path

import pytest
from release.tour import ACTIVATE, INSTALL, clean, play, run

ROOT = Path(__file__).parents[2]
PACKAGES = sorted(Path(os.environ.get("PENSTOCK_DIST", ROOT / "dist")).glob("penstock_broker-*.*"))
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(not PACKAGES, reason="there is no package: make release builds and tests them"),
]


def git(*words: str) -> str:
    return subprocess.run(["git", "-C", ROOT, *words], capture_output=True, text=True, check=True).stdout.strip()


@pytest.mark.parametrize("source", [*PACKAGES, "git URL", "clone"], ids=lambda source: getattr(source, "name", source))
def test_the_readme_from_the_installation_on(source: Path | str, folder: Path) -> None:
    here = folder / "clone"
    here.mkdir()
    if source == "git URL":
        # HEAD may be on no branch, so the commit is named.
        wanted = f"penstock-broker[mpi,web] @ git+file://{ROOT}@{git('rev-parse', 'HEAD')}"
    elif source == "clone":
        git("clone", "--quiet", ROOT, str(here))
        wanted = ".[mpi,web]"
    else:
        wanted = f"{source}[mpi,web]"
    home = folder / "home"
    install = "\n".join(["set -e", *INSTALL, "pwd"])
    assert "'.[mpi,web]'" in install
    # pip clones with --filter. If this repository is shallow, git would call itself without end for what it lacks.
    environment = clean(home / "lab" / ".venv" / "bin") | {"HOME": str(home), "GIT_NO_LAZY_FETCH": "1"}
    place = Path(run(install.replace("'.[mpi,web]'", f"'{wanted}'"), environment, here).splitlines()[-1])
    assert place == home / "lab"
    run(f"{ACTIVATE} && test $(command -v penstock) = {place}/.venv/bin/penstock", environment, place)
    play(environment, place)
