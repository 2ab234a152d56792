"""All that a broker tells of its state, as one fingerprint: what a wrong call must leave as it is."""

import hashlib
import json
from typing import Any

import penstock

BY_THEMSELVES = ("oldest_ms", "consumers")  # ages, and those who come and go


def state_digest(client: penstock.Client) -> str:
    """Of all queues, topics, groups, members, of all jobs with their status, and of what lies in all queues and
    topics."""
    parts: list[Any] = []
    for info in [*client.list_queues(), *client.list_topics()]:
        groups = [
            [getattr(group, name) for name in group.__slots__ if name not in BY_THEMSELVES] for group in info.groups
        ]
        rest = [
            getattr(info, name)
            for name in penstock.client.types.queues.Info.__slots__
            if name not in (*BY_THEMSELVES, "groups")
        ]
        parts.append([rest, groups])
        for group in info.groups:
            parts.append([[each.offset, each.body.hex()] for each in client.peek(info.name, 1000, group=group.name)])
        if info.kind == "queue":
            parts.append([[job.id, job.status] for job in client.search_jobs(info.name, limit=1000).jobs])
    parts.append([member.node for member in client.cluster().members])
    return hashlib.sha256(json.dumps(parts, sort_keys=True, default=str).encode()).hexdigest()
