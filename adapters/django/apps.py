"""Connects Penstock's tasks with Django's transactions and database connections."""

from django.apps import AppConfig
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db.backends.signals import connection_created


class PenstockConfig(AppConfig):
    name = "penstock.adapters.django"
    label = "penstock"
    verbose_name = "Penstock"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Install Penstock's hooks for Django's transactions and database connections. Django calls this at startup."""
        from ...client.jobs import context
        from ...client.process_client import defaults
        from ...compute.tasks.hooks import around_messages, registered
        from . import outbox
        from .connections import HOOKS, fresh_connections
        from .event_loop import in_request, record_connection

        connection_created.connect(record_connection)
        defaults.outbox = outbox  # Jobs that are enqueued inside a transaction go into the outbox table.
        # `on_enqueue` hooks run in the thread that has the request's connections.
        if self.apps.is_installed("django_tenants"):
            from . import schema_choices, tenants

            schema_choices.install()
            context.call_hooks = tenants.call_hooks_in_schema
        else:
            context.call_hooks = lambda run_hooks, has_tenant: in_request(run_hooks)

        # TENANT_APPS and SHARED_APPS are settings of django-tenants.
        if any(app.startswith(self.name) for app in getattr(settings, "TENANT_APPS", ())):
            raise ImproperlyConfigured(
                f"{self.name} must be only in SHARED_APPS, because no pool submits the jobs that are left in a "
                "tenant's outbox. Remove it from TENANT_APPS, and drop the table penstock_outbox from each tenant's "
                "schema that has one."
            )

        # Give each job and message usable database connections. Register the hooks only once.
        if HOOKS[0] not in registered:
            registered[:0] = HOOKS  # These run first, because the application's own hooks may use the database.
            around_messages.append(fresh_connections)
