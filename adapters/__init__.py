"""Adapters that let Celery, Django and joblib run on Penstock. Each has a package here and an extra of the same name.

Start reading at `joblib/backend.py`, which is the smallest, or at `celery/transport.py` or `django/backend.py`.
"""
