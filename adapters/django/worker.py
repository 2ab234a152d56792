"""The tasks module of `manage.py penstock_pool`. Importing it sets Django up, and finds the tasks and handlers."""

import django
from django.apps import apps

from .discovery import project_handlers
from .project import project_tasks

if not apps.ready:
    django.setup()
globals().update({f"task {name}": task for name, task in project_tasks().items()})
globals().update({f"handler {index}": handler for index, handler in enumerate(project_handlers())})
