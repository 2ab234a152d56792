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

These things also differ from Redis or RabbitMQ:

- The worker pools `prefork`, `threads`, `gevent` and `solo` work, but `eventlet` is refused.
- `celery inspect scheduled` omits the tasks that wait in the broker. `penstock queue show celery` counts them as
  delayed.
- Flower shows workers and tasks, but no queue lengths. `penstock top` shows those.
- Add-ons that talk to Redis themselves, such as celery-singleton, still need their own Redis.
- The callback of `get(on_message=...)` gets the current state and later states. It may skip a state that is replaced
  quickly.
- As with Redis, the callbacks of `result.then(...)` run while the same thread waits in a `get`, or in the background
  under gevent.
- A task that runs twice counts only once towards its chord. An unfinished chord is forgotten after 30 days.
- `celery purge` also removes the tasks that wait for an `eta` or a `countdown`.
- `penstock job cancel` cancels a task, but only the sending process finds out, and only with Penstock as the result
  backend. Prefer `result.revoke()`.
- An expired task waits for a worker, which marks it as revoked.
- There is no gossip: workers do not listen to each other's events.
- In a queue's name, characters that Penstock does not allow become `-`, and the name gets a short suffix.
- Queue arguments such as `max_length` are ignored. So are the settings `broker_heartbeat`, `broker_use_ssl`,
  `broker_login_method` and `result_chord_expires`, and the TTL and expiry of control and event queues.
"""
