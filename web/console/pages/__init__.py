"""The pages of the console. Importing each module registers its pages with the router."""

from ..page import router
from . import (
    cluster,
    dead,
    events,
    job,
    job_array,
    jobs,
    messages,
    overview,
    pools,
    queues,
    schedules,
    tables,
    topics,
    users,
    works,
)

__all__ = [
    "cluster", "dead", "events", "job", "job_array", "jobs", "messages", "overview", "pools", "queues", "router",
    "schedules", "tables", "topics", "users", "works",
]  # fmt: skip
