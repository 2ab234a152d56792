"""The Django application. Add "penstock.adapters.django" to INSTALLED_APPS.

Jobs that are enqueued inside a database transaction are held in an outbox table, and are submitted exactly once after
the commit. The package also provides a backend for Django's tasks framework, the `penstock_pool` management command,
which finds a project's tasks and runs them in a pool, and a broker for tests.

The handle of a job in the outbox gets its `id` after the commit. Before that, you can already pass it to a
`@penstock.task` as an argument or as `after`. The broker recognizes a repeated row for 30 days, or for 24 hours with
`if_exists="replace"` or `"join"`. A job whose `id` is taken is dropped with a warning. With `if_exists`, the row is
refused while a job of another task has the `id`. During an outage, some commits take up to 5 seconds longer.

In a coroutine, `enqueue` waits for the thread that runs the queries. If that thread is in a transaction and stays busy
for 5 seconds, `enqueue` raises `Timeout`. `aenqueue` has no such limit.

With django-tenants, an `on_enqueue` hook sees the schema that its caller has chosen, also through `asyncio.run`,
`asyncio.to_thread`, `sync_to_async` and `async_to_sync`. Where that schema is unclear, `enqueue` raises
`InvalidArgument` and stores nothing:

- A thread or thread pool has chosen no schema, in a process that has used a tenant's schema. Pass the schema's name to
  the thread, and enqueue inside `with schema_context(name)`.
- A coroutine has chosen one schema, but its queries run in another. Choose the schema and enqueue the job in one
  function, and call it with `sync_to_async`.

In a thread pool, use `schema_context` instead of `set_tenant`, because the thread would keep the schema for its next
caller.
"""
