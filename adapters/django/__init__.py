"""The Django application. Add "penstock.adapters.django" to INSTALLED_APPS.

Jobs that are enqueued inside a database transaction are held in an outbox table, and are submitted exactly once after
the commit. The package also provides a backend for Django's tasks framework, the `penstock_pool` management command,
which finds a project's tasks and runs them in a pool, and a broker for tests.

With django-tenants, an `on_enqueue` hook sees the schema that its caller has chosen, also through `asyncio.run`,
`asyncio.to_thread`, `sync_to_async` and `async_to_sync`. Where that schema is unclear, `enqueue` raises
`InvalidArgument` and stores nothing:

- A thread or thread pool has chosen no schema, in a process that has used a tenant's schema. Pass the schema's name to
  the thread, and enqueue inside `with schema_context(name)`.
- A coroutine has chosen one schema, but its queries run in another. Choose the schema and enqueue the job in one
  function, and call it with `sync_to_async`.
"""
