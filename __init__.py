"""Penstock: a durable job queue and topic log that feeds an MPI pool.

This module is the public API. Start with `connect`, and with `penstock --help` in a shell.
"""

from penstock.client.async_client import AsyncClient
from penstock.client.client import Client
from penstock.client.executor import Executor
from penstock.client.factory import connect, connect_async
from penstock.client.jobs.async_jobs import AsyncJob, AsyncJobArray
from penstock.client.jobs.futures import JobFuture
from penstock.client.jobs.job import Job
from penstock.client.jobs.job_array import JobArray
from penstock.client.jobs.outcomes import JobOutcome
from penstock.client.login import change_password, login
from penstock.client.messages.async_messages import (
    AsyncAckReceipt,
    AsyncConsumer,
    AsyncMessage,
    AsyncProducer,
    AsyncReceipt,
    AsyncWatch,
)
from penstock.client.messages.consumer import Consumer, Message
from penstock.client.messages.events import Event, Watch
from penstock.client.messages.producer import Producer
from penstock.client.messages.receipt import AckReceipt, Receipt
from penstock.client.overview import AsyncOverview, Overview, QueueCounts
from penstock.client.tables.async_tables import AsyncFoldTransaction, AsyncTable, AsyncTransaction
from penstock.client.tables.fold import FoldTransaction
from penstock.client.tables.holds import AsyncHold, Hold
from penstock.client.tables.locks import AsyncLock, Lock
from penstock.client.tables.mirror import AsyncMirror, Mirror
from penstock.client.tables.rows import Row
from penstock.client.tables.table import Table
from penstock.client.tables.transaction import Transaction
from penstock.client.tables.watch import AsyncRowWatch, RowChange, RowWatch
from penstock.client.types.audit import AuditRecord
from penstock.client.types.cluster_info import ClusterInfo, MemberInfo, SnapshotInfo
from penstock.client.types.demand import KindDemand
from penstock.client.types.info import JobInfo, PoolInfo, Reason, ScheduleInfo, Staleness
from penstock.client.types.job_details import JobDetails, JobStep
from penstock.client.types.job_search import JobPage, JobRow
from penstock.client.types.queues import GroupInfo, QueueInfo, TableInfo, TopicInfo
from penstock.client.types.users import ClientInfo, Identity, RoleInfo, TokenInfo, UserInfo
from penstock.compute.tasks.current_job import CurrentJob, JobLogHandler, current_job, current_jobs
from penstock.compute.tasks.task import task
from penstock.peers.errors import (
    AlreadyExists,
    Closed,
    CommandFailed,
    Conflict,
    Interrupted,
    InvalidArgument,
    JobCancelled,
    JobFailed,
    LeaseLost,
    LimitReached,
    NoQuorum,
    NotFound,
    NotPrimary,
    PenstockError,
    PermissionDenied,
    ProtocolError,
    QueueFull,
    SessionExpired,
    StorageFull,
    Timeout,
    TooLarge,
    Unauthenticated,
)
from penstock.peers.job_needs import Room
from penstock.peers.version import VERSION

__version__ = VERSION

__all__ = [
    "AckReceipt",
    "AlreadyExists",
    "AsyncAckReceipt",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncFoldTransaction",
    "AsyncHold",
    "AsyncJob",
    "AsyncJobArray",
    "AsyncLock",
    "AsyncMessage",
    "AsyncMirror",
    "AsyncOverview",
    "AsyncProducer",
    "AsyncReceipt",
    "AsyncRowWatch",
    "AsyncTable",
    "AsyncTransaction",
    "AsyncWatch",
    "AuditRecord",
    "Client",
    "ClientInfo",
    "Closed",
    "ClusterInfo",
    "CommandFailed",
    "Conflict",
    "Consumer",
    "CurrentJob",
    "Event",
    "Executor",
    "FoldTransaction",
    "GroupInfo",
    "Hold",
    "Identity",
    "Interrupted",
    "InvalidArgument",
    "Job",
    "JobArray",
    "JobCancelled",
    "JobDetails",
    "JobFailed",
    "JobFuture",
    "JobInfo",
    "JobLogHandler",
    "JobOutcome",
    "JobPage",
    "JobRow",
    "JobStep",
    "KindDemand",
    "LeaseLost",
    "LimitReached",
    "Lock",
    "MemberInfo",
    "Message",
    "Mirror",
    "NoQuorum",
    "NotFound",
    "NotPrimary",
    "Overview",
    "PenstockError",
    "PermissionDenied",
    "PoolInfo",
    "Producer",
    "ProtocolError",
    "QueueCounts",
    "QueueFull",
    "QueueInfo",
    "Reason",
    "Receipt",
    "RoleInfo",
    "Room",
    "Row",
    "RowChange",
    "RowWatch",
    "ScheduleInfo",
    "SessionExpired",
    "SnapshotInfo",
    "Staleness",
    "StorageFull",
    "Table",
    "TableInfo",
    "Timeout",
    "TokenInfo",
    "TooLarge",
    "TopicInfo",
    "Transaction",
    "Unauthenticated",
    "UserInfo",
    "Watch",
    "__version__",
    "change_password",
    "connect",
    "connect_async",
    "current_job",
    "current_jobs",
    "login",
    "task",
]
