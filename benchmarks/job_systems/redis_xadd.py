"""The CPU time of redis-py's XADD, which is the yardstick for the cost of a submission."""

from contextlib import closing

from brokers.redis_streams import RedisStreams

from .measure import Metrics, Sizes, client_cpu


def measure(sizes: Sizes) -> Metrics:
    redis = RedisStreams()
    with redis.running(), closing(redis.connect()) as client:
        return client_cpu(lambda n: client.send(b'{"n": %d}' % n), sizes)
