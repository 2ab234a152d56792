"""All pages of the console: each of these modules adds its own to the router."""

from ..page import router
from . import cluster, events, job, job_array, jobs, overview, pools, queues, schedules, tables, topics, users, works

__all__ = [
    "cluster", "events", "job", "job_array", "jobs", "overview", "pools", "queues", "router", "schedules", "tables",
    "topics", "users", "works",
]  # fmt: skip
