"""Celery with two worker processes. Redis is its broker and its result backend, and syncs every write."""

import gc
import subprocess
import sys

from brokers.redis_streams import RedisStreams
from celery import Celery

from .measure import WAIT_S, WORKERS, Metrics, Sizes, add, chunk_size, job_rate, round_trip_ms

app = Celery("job_systems")
# Late acknowledgements let a job survive its worker, as in Penstock. Celery's guide to optimizing recommends a large
# prefetch for short tasks.
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=128, worker_disable_rate_limits=True)
task = app.task(name="add")(add)


def measure(sizes: Sizes) -> Metrics:
    redis = RedisStreams()
    url = f"redis://127.0.0.1:{redis.port}/0"
    app.conf.update(broker_url=url, result_backend=url)
    command = [
        sys.executable, "-P", "-m", "celery", "-A", __name__, "-b", url, "--result-backend", url, "worker",
        "-c", str(WORKERS), "-l", "error", "--without-gossip", "--without-mingle", "--without-heartbeat",
    ]  # fmt: skip

    def one_by_one(numbers: range) -> list[int]:
        return [result.get(WAIT_S) for result in [task.delay(n) for n in numbers]]

    def chunked(numbers: range) -> list[int]:
        chunks = task.chunks([(n,) for n in numbers], chunk_size(numbers))()
        # Waiting for the group as a whole would add about half a second.
        return [result for chunk in chunks.results for result in chunk.get(WAIT_S)]

    with redis.running(), subprocess.Popen(command, stdout=sys.stderr) as worker:
        try:
            return {
                "round_trip_ms": round_trip_ms(lambda n: task.delay(n).get(WAIT_S), sizes),
                "one_by_one": job_rate(one_by_one, sizes),
                "batch": job_rate(chunked, sizes),
            }
        finally:
            gc.collect()  # A result unsubscribes when it is collected, which needs Redis.
            worker.terminate()
