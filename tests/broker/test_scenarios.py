"""The texts in scenarios/, on a disk in memory and on a real one. SCENARIOS_REWRITE=1 writes them again."""

import os
from pathlib import Path
from typing import Any

import pytest
from kit.scenario import Scenario, blocks, written
from kit.world import World

from penstock.broker.node.turn_context import Limits
from penstock.broker.storage.store import Store
from penstock.embedded.memory_disk import MemoryDisk

FOLDER = Path(__file__).parent / "scenarios"
MAP_BYTES = 64 << 20


class Folder:
    """A store that can be closed and opened again."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.store = Store(path, MAP_BYTES)

    def reopen(self) -> Store:
        self.store.close()
        self.store = Store(self.path, MAP_BYTES)
        return self.store


def scenarios() -> list[Path]:
    return sorted(FOLDER.glob("*.txt"))


def play(path: Path, world: World) -> list[tuple[str, str]]:
    scenario = Scenario(world)
    return [
        (commands, "" if commands.startswith("#") else scenario.run(commands))
        for commands, _ in blocks(path.read_text())
    ]


@pytest.mark.slow
@pytest.mark.parametrize("disk", ["memory", "store", "store, a checkpoint in every turn"])
@pytest.mark.parametrize("path", scenarios(), ids=lambda path: path.stem)
def test_scenario(path: Path, disk: str, tmp_path: Path) -> None:
    limits = Limits(checkpoint_entries=1, cache_bytes=0) if "checkpoint" in disk else Limits()
    if disk == "memory":
        played = play(path, World(MemoryDisk(), limits))
    else:
        folder = Folder(tmp_path)
        played = play(path, World(folder.store, limits, folder.reopen))
        folder.store.close()
    if os.environ.get("SCENARIOS_REWRITE"):
        path.write_text(written(played))
    expected: list[Any] = [text for _, text in blocks(path.read_text())]
    assert written(played) == path.read_text(), "see the transcript above; SCENARIOS_REWRITE=1 takes it over"
    assert [text for _, text in played] == expected


def test_no_scenario_is_empty() -> None:
    assert len(scenarios()) >= 14
    for path in scenarios():
        assert path.read_text().startswith("#"), f"{path.name} has no title"
