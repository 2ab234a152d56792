"""Records which schema of django-tenants the running code has chosen.

django-tenants keeps the schema on a database connection, and each thread and event loop has connections of its own. So
this module copies each choice into a context variable, which follows the code through `asyncio.run`, `sync_to_async`
and `async_to_sync`. A new thread has no value. django-tenants sends no signal, so `install` wraps its public methods.
"""

import sys
from collections.abc import Mapping
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any, Final

from asgiref.local import Local
from django.conf import settings
from django.db import connections

type Tenants = Mapping[str, Any]  # The chosen tenant, by the alias of its database.

_chosen: Final = ContextVar[Tenants | None]("penstock schemas", default=None)
_before_blocks: Final = ContextVar[tuple[Tenants | None, ...]]("penstock outer schemas", default=())
# Free-threaded Python gives a thread the context of its creator, which in a thread pool is some earlier caller. A
# `Local` follows asgiref's functions as a context variable does, but no thread inherits it.
_uninherited: Final = Local()

has_used_tenant = False  # Whether any code of this process has chosen a schema other than the public one.


def get_chosen() -> Tenants | None:
    """Return the tenants that the caller has chosen, or None in a thread that does not know whom it works for."""
    is_inherited = sys.flags.thread_inherit_context and not hasattr(_uninherited, "is_set")
    return None if is_inherited else _chosen.get()


def _set_chosen(tenants: Tenants | None) -> None:
    _chosen.set(tenants)
    if sys.flags.thread_inherit_context:
        _uninherited.is_set = True


def drop_inherited() -> None:
    """Forget the choices that this thread has only inherited, which `sync_to_async` would pass on as its own."""
    if sys.flags.thread_inherit_context:
        _set_chosen(get_chosen())


def start_in_public() -> None:
    """Note that a program or a job starts here, so that it is in the public schema unless it chooses another."""
    if get_chosen() is None:
        _set_chosen({})


def is_public(schema: str) -> bool:
    return schema == getattr(settings, "PUBLIC_SCHEMA_NAME", "public")


def is_untouched(connection: Any) -> bool:
    """Return whether a connection is in the public schema only because every new connection is."""
    return connection.tenant is getattr(connection, "_penstock_first_tenant", None)


@cache
def install() -> None:
    """Make django-tenants record its choices. Further calls do nothing."""
    from django_tenants.models import TenantMixin
    from django_tenants.postgresql_backend.base import DatabaseWrapper
    from django_tenants.utils import schema_context, tenant_context

    _record_choices(DatabaseWrapper)
    for block_class in schema_context, tenant_context, TenantMixin:
        _record_blocks(block_class)

    # Django has created connections while it loaded the models, and another application may have chosen a schema.
    start_in_public()
    for connection in connections.all(initialized_only=True):
        if isinstance(connection, DatabaseWrapper) and is_public(connection.schema_name):
            connection._penstock_first_tenant = connection.tenant
        elif isinstance(connection, DatabaseWrapper):
            _record(connection.alias, connection.tenant)


def _record(alias: str, tenant: Any) -> None:
    global has_used_tenant
    has_used_tenant = has_used_tenant or not is_public(tenant.schema_name)
    _set_chosen({**(get_chosen() or {}), alias: tenant})


def _record_choices(connection_class: Any) -> None:
    """Wrap `set_tenant`, which every way to choose a schema calls."""
    set_tenant = connection_class.set_tenant

    @wraps(set_tenant)
    def set_and_record(connection: Any, tenant: Any, *args: Any, **kwargs: Any) -> None:
        is_new = connection.tenant is None  # The constructor of a connection selects the public schema.
        set_tenant(connection, tenant, *args, **kwargs)
        if is_new:
            connection._penstock_first_tenant = tenant
        else:
            _record(connection.alias, tenant)

    connection_class.set_tenant = set_and_record


def _record_blocks(block_class: Any) -> None:
    """Make the end of a `with` block restore the caller's earlier choice, which need not be the connection's."""
    enter = block_class.__enter__
    leave = block_class.__exit__

    @wraps(enter)
    def enter_and_save(block: Any) -> Any:
        before = get_chosen()
        result = enter(block)
        _before_blocks.set((*_before_blocks.get(), before))
        return result

    @wraps(leave)
    def leave_and_restore(block: Any, *error: Any) -> Any:
        result = leave(block, *error)
        if saved := _before_blocks.get():  # A test fixture may end its block in another context.
            _set_chosen(saved[-1])
            _before_blocks.set(saved[:-1])
        return result

    block_class.__enter__ = enter_and_save
    block_class.__exit__ = leave_and_restore
