"""Celery on Penstock: `Celery(broker="penstock://host:7470", backend="penstock://host:7470")`.

Celery's messaging library, kombu, talks to a broker through a *transport*, and Celery stores results through a *result
backend*. This package provides both. They share one Penstock client per process.

Each attempt to send a task waits for `broker_connection_timeout`, which is 4 seconds by default. When the attempts of
`task_publish_retry_policy` are used up, `delay` raises `kombu.exceptions.OperationalError`. A task that was already on
its way may still run after that error. Workers ignore this timeout and wait for 25 seconds, so that a fail-over does
not break a chain or a chord.

`result.get(timeout=2)` raises Celery's `TimeoutError`, about a second late if the broker is down. Reading a state, as
in `result.ready()`, raises `OperationalError` after the time of all attempts, which is 16 seconds by default. The `get`
of a chain starts with such a read, whatever its timeout. If the URL has no host, the first connection of a process
waits for 25 seconds.

The last consumer of a queue with `auto_delete` deletes the queue when it stops, if it has the right to. If it is
killed, the tasks wait for the next worker, unless the queue's name ends in a UUID. Control, event and reply queues end
with their process, and so does a queue whose whole name is a UUID.
"""
