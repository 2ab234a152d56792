"""Celery on Penstock: `Celery(broker="penstock://host:7470", backend="penstock://host:7470")`.

kombu, the library below Celery, talks to brokers by a *transport*, and Celery stores results by a *result backend*.
`transport.py` and `results.py` are these two. Both use the client of this process: see `clients.py`.
"""
