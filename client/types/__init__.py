"""The types that users pass in and get back: options, ids, and descriptions of queues, jobs and nodes.

This package imports no other package of `client`.
"""

from typing import TYPE_CHECKING

from ...common.lazy_names import lazy_names

# Defining a dataclass takes about a millisecond. Code that writes `types.NAME` pays for that only when it runs. In
# an annotation, it also lets `typing.get_type_hints` find a name that is not imported yet.
if TYPE_CHECKING:
    from uuid import UUID as UUID

    from ...protocol.users.audit import Report as Report
    from .audit import AuditRecord as AuditRecord
    from .cluster_info import ClusterInfo as ClusterInfo
    from .cluster_info import SnapshotInfo as SnapshotInfo
    from .demand import KindDemand as KindDemand
    from .job_details import JobDetails as JobDetails
    from .job_search import JobFilter as JobFilter
    from .job_search import JobPage as JobPage
    from .job_search import JobTraits as JobTraits
    from .job_search import filter_args as filter_args
    from .queues import GroupInfo as GroupInfo
    from .queues import Info as Info
    from .queues import QueueInfo as QueueInfo
    from .queues import TableInfo as TableInfo
    from .queues import TopicInfo as TopicInfo
    from .queues import info_from_body as info_from_body
    from .users import ClientInfo as ClientInfo
    from .users import Identity as Identity
    from .users import RoleInfo as RoleInfo
    from .users import TokenInfo as TokenInfo
    from .users import UserInfo as UserInfo
else:
    __getattr__, __dir__ = lazy_names(
        globals(),
        {
            "uuid": "UUID",
            "...protocol.users.audit": "Report",
            ".audit": "AuditRecord",
            ".cluster_info": "ClusterInfo SnapshotInfo",
            ".demand": "KindDemand",
            ".job_details": "JobDetails",
            ".job_search": "JobFilter JobPage JobTraits filter_args",
            ".queues": "GroupInfo Info QueueInfo TableInfo TopicInfo info_from_body",
            ".users": "ClientInfo Identity RoleInfo TokenInfo UserInfo",
        },
    )
