"""A pool keeps shared arguments on disk, and few others."""

import os
import shutil
from types import SimpleNamespace

import pytest

from penstock.compute.programs import value_cache
from penstock.compute.programs.value_cache import ValueCache


class Pool:
    """The directory of a pool, on a disk of `size` bytes. Each value has 100 bytes."""

    def __init__(self, directory):
        self.directory, self.size, self.downloads, self._seen = directory, 10**6, [], set()

    @property
    def used(self):
        return sum(path.stat().st_size for path in self.directory.rglob("*") if path.is_file())

    def call(self, *names, bundle="bundles/one"):
        cache = ValueCache(self.directory / bundle / "values", str(self.directory), names)
        for name in names:

            def fetch(write, announce, name=name):
                announce(100)
                self.downloads.append(name)
                write(name.encode().ljust(100))

            assert cache.buffer_of(name, name in self._seen, fetch) == name.encode().ljust(100)
            self._seen.add(name)


@pytest.fixture
def pool(tmp_path, monkeypatch):
    pool = Pool(tmp_path)
    monkeypatch.setattr(value_cache, "SINGLE_BYTES", 200)
    monkeypatch.setattr(value_cache, "SPARE_BYTES", 0)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=pool.size - pool.used))
    return pool


def test_single_arguments_are_deleted_and_shared_ones_stay(pool):
    pool.call("model"), pool.call("model")
    for number in range(10):
        pool.call(str(number), bundle=f"bundles{number % 3}/{number % 2}")
    pool.call("model")
    assert (pool.used, pool.downloads.count("model")) == (400, 1)


def test_values_that_calls_take_in_turn_are_downloaded_at_most_twice(pool):
    for name in "abcdef" * 5:
        pool.call(name)
    assert max(map(pool.downloads.count, "abcdef")) == 2


def test_a_small_disk_keeps_only_what_the_call_needs(pool):
    pool.size = 250
    for name in "aabbcc":
        pool.call(name, "model")
    assert (pool.used, pool.downloads) == (200, ["a", "model", "b", "c"])
    with pytest.raises(OSError, match="No space"):
        pool.call("model", "c", "d")
    assert not [*pool.directory.rglob("draft-*")]


def test_old_values_and_the_drafts_of_killed_processes_are_deleted(pool):
    pool.call("old"), pool.call("old")
    os.utime(next(pool.directory.rglob("old*")), (0, 0))
    (pool.directory / "bundles/one/draft-1").write_bytes(bytes(50))
    pool.call("new")
    assert pool.used == 100
