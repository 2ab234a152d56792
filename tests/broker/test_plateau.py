"""With default options, a busy queue's results stop growing on the disk and in memory."""

import psutil
import pytest
from kit.world import Client, World

from penstock.broker.node.retention import SCAN_MS
from penstock.broker.node.turn_context import Limits
from penstock.broker.storage.store import Store
from penstock.protocol import wire

pytestmark = [pytest.mark.slow, pytest.mark.long]

DAYS, ARRAYS_PER_DAY, ARRAY_JOBS, SINGLE_JOBS_PER_DAY = 30, 100, 1_000, 2_000
BATCH_JOBS = 100
RESULT = bytes(100)


def run_jobs(ana, count):
    ana.do("append", wire.pack_payload([b"x"] * count), queue="jobs", count=count, array=count > 1)
    for start in range(0, count, BATCH_JOBS):
        size = min(BATCH_JOBS, count - start)
        pulled = ana.pull("jobs", size)
        results = wire.pack_payload([RESULT] * size)
        assert ana.do("complete", results, lease=pulled.ok["lease"], ranges=[[pulled.offsets[0], size]]).status == "ok"


def test_three_million_jobs_in_a_month_reach_a_plateau(tmp_path):
    store = Store(tmp_path, 8 << 30)
    world = World(store, Limits(session_timeout_ms=10**12))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    sizes = []
    for _ in range(DAYS):
        for _ in range(ARRAYS_PER_DAY):
            run_jobs(ana, ARRAY_JOBS)
            for _ in range(SINGLE_JOBS_PER_DAY // ARRAYS_PER_DAY):
                run_jobs(ana, 1)
            world.now_ms += 86_400_000 // ARRAYS_PER_DAY
            world.advance(SCAN_MS + 1_000)
        memory = psutil.Process().memory_info()
        sizes.append((store.usage()["file_bytes"] >> 20, (memory.rss - memory.shared) >> 20))
    counts = ana.do("job_counts", queue="jobs").ok
    store.close()

    (middle_disk, middle_memory), (last_disk, last_memory) = sizes[DAYS // 2], sizes[-1]
    assert (1 << 20) - 2 * ARRAY_JOBS < counts["counts"]["done"] <= (1 << 20) + 2 * ARRAY_JOBS
    assert last_disk <= 1.1 * middle_disk, sizes
    assert last_memory <= 1.1 * middle_memory, sizes
