"""The files for containers name what exists. No container is built or run here."""

import re
from pathlib import Path

import yaml

from penstock.broker.config_file import load
from penstock.cli.main import run
from penstock.protocol.version import VERSION

ROOT = Path(__file__).parents[1]
STEPS = {"FROM", "WORKDIR", "COPY", "RUN", "ENV", "USER", "VOLUME", "EXPOSE", "HEALTHCHECK", "ENTRYPOINT", "CMD"}


def test_the_image_runs_without_root() -> None:
    text = re.sub(r"\\\n\s*", "", (ROOT / "deploy" / "Containerfile").read_text())
    steps = [line.split(maxsplit=1) for line in text.splitlines() if line and not line.startswith("#")]
    assert {name for name, _ in steps} <= STEPS
    last = dict(steps)
    assert (last["USER"], last["ENTRYPOINT"]) == ("7470", '["tini", "--", "penstock"]')


def test_the_nodes_of_the_compose_file_are_those_of_the_configurations_that_init_writes(tmp_path: Path) -> None:
    compose = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text())
    names = list(compose["services"])
    assert run(["init", str(tmp_path / "cluster"), "--nodes", ",".join(names)]) == 0
    for name, service in compose["services"].items():
        assert service["image"] == f"penstock:{VERSION}"
        folder, data = service["volumes"]
        config = load(tmp_path / folder.partition(":")[0] / "daemon.toml")
        assert name in config.node.listen[0]
        assert data.partition(":")[0] in compose["volumes"]
