"""The library for messages, jobs and tables. Start reading at `client.py`.

Every name in `_MODULES` is exported by `penstock`, so add new public names here. A name is imported when it is first
used, so that a process does not pay for the parts that it never needs.
"""

import typing as _typing

from ..common.lazy_names import lazy_names as _lazy_names

# Type checkers and editors read these imports. A test checks that they match `_MODULES`.
if _typing.TYPE_CHECKING:
    from .async_client import AsyncClient as AsyncClient
    from .client import Client as Client
    from .factory import connect as connect
    from .factory import connect_async as connect_async
    from .jobs.async_jobs import AsyncJob as AsyncJob
    from .jobs.async_jobs import AsyncJobArray as AsyncJobArray
    from .jobs.job import Job as Job
    from .jobs.job_array import JobArray as JobArray
    from .jobs.outcomes import JobOutcome as JobOutcome
    from .messages.async_messages import AsyncAckReceipt as AsyncAckReceipt
    from .messages.async_messages import AsyncConsumer as AsyncConsumer
    from .messages.async_messages import AsyncMessage as AsyncMessage
    from .messages.async_messages import AsyncProducer as AsyncProducer
    from .messages.async_messages import AsyncReceipt as AsyncReceipt
    from .messages.async_messages import AsyncWatch as AsyncWatch
    from .messages.consumer import Consumer as Consumer
    from .messages.consumer import Message as Message
    from .messages.dead_letters import DeadLetter as DeadLetter
    from .messages.events import Event as Event
    from .messages.events import Watch as Watch
    from .messages.producer import Producer as Producer
    from .messages.receipt import AckReceipt as AckReceipt
    from .messages.receipt import Receipt as Receipt
    from .overview import AsyncOverview as AsyncOverview
    from .overview import Overview as Overview
    from .overview import QueueCounts as QueueCounts
    from .process_client import default_client as default_client
    from .process_client import set_default_client as set_default_client
    from .tables.async_tables import AsyncFoldTransaction as AsyncFoldTransaction
    from .tables.async_tables import AsyncTable as AsyncTable
    from .tables.async_tables import AsyncTransaction as AsyncTransaction
    from .tables.fold import FoldTransaction as FoldTransaction
    from .tables.holds import AsyncHold as AsyncHold
    from .tables.holds import Hold as Hold
    from .tables.locks import AsyncLock as AsyncLock
    from .tables.locks import Lock as Lock
    from .tables.mirror import AsyncMirror as AsyncMirror
    from .tables.mirror import Mirror as Mirror
    from .tables.rows import Row as Row
    from .tables.table import Table as Table
    from .tables.transaction import Transaction as Transaction
    from .tables.watch import AsyncRowWatch as AsyncRowWatch
    from .tables.watch import RowChange as RowChange
    from .tables.watch import RowWatch as RowWatch
    from .types.audit import AuditRecord as AuditRecord
    from .types.cluster_info import ClusterInfo as ClusterInfo
    from .types.cluster_info import MemberInfo as MemberInfo
    from .types.cluster_info import SnapshotInfo as SnapshotInfo
    from .types.demand import KindDemand as KindDemand
    from .types.info import JobInfo as JobInfo
    from .types.info import PoolInfo as PoolInfo
    from .types.info import Reason as Reason
    from .types.info import ScheduleInfo as ScheduleInfo
    from .types.info import Staleness as Staleness
    from .types.job_details import JobDetails as JobDetails
    from .types.job_details import JobRun as JobRun
    from .types.job_details import JobStep as JobStep
    from .types.job_search import JobPage as JobPage
    from .types.job_search import JobRow as JobRow
    from .types.queues import GroupInfo as GroupInfo
    from .types.queues import QueueInfo as QueueInfo
    from .types.queues import TableInfo as TableInfo
    from .types.queues import TenantInfo as TenantInfo
    from .types.queues import TopicInfo as TopicInfo
    from .types.users import ClientInfo as ClientInfo
    from .types.users import Identity as Identity
    from .types.users import RoleInfo as RoleInfo
    from .types.users import TokenInfo as TokenInfo
    from .types.users import UserInfo as UserInfo

_MODULES = {
    ".async_client": "AsyncClient",
    ".client": "Client",
    ".factory": "connect connect_async",
    ".jobs.async_jobs": "AsyncJob AsyncJobArray",
    ".jobs.job": "Job",
    ".jobs.job_array": "JobArray",
    ".jobs.outcomes": "JobOutcome",
    ".messages.async_messages": "AsyncAckReceipt AsyncConsumer AsyncMessage AsyncProducer AsyncReceipt AsyncWatch",
    ".messages.consumer": "Consumer Message",
    ".messages.dead_letters": "DeadLetter",
    ".messages.events": "Event Watch",
    ".messages.producer": "Producer",
    ".messages.receipt": "AckReceipt Receipt",
    ".overview": "AsyncOverview Overview QueueCounts",
    ".process_client": "default_client set_default_client",
    ".tables.async_tables": "AsyncFoldTransaction AsyncTable AsyncTransaction",
    ".tables.fold": "FoldTransaction",
    ".tables.holds": "AsyncHold Hold",
    ".tables.locks": "AsyncLock Lock",
    ".tables.mirror": "AsyncMirror Mirror",
    ".tables.rows": "Row",
    ".tables.table": "Table",
    ".tables.transaction": "Transaction",
    ".tables.watch": "AsyncRowWatch RowChange RowWatch",
    ".types.audit": "AuditRecord",
    ".types.cluster_info": "ClusterInfo MemberInfo SnapshotInfo",
    ".types.demand": "KindDemand",
    ".types.info": "JobInfo PoolInfo Reason ScheduleInfo Staleness",
    ".types.job_details": "JobDetails JobRun JobStep",
    ".types.job_search": "JobPage JobRow",
    ".types.queues": "GroupInfo QueueInfo TableInfo TenantInfo TopicInfo",
    ".types.users": "ClientInfo Identity RoleInfo TokenInfo UserInfo",
}

if not _typing.TYPE_CHECKING:
    __all__ = sorted(" ".join(_MODULES.values()).split())
    __getattr__, __dir__ = _lazy_names(globals(), _MODULES)
