"""The features. Each seed plays some of them, and not others."""

from .accounts import ACCOUNTING
from .arrays import ARRAYS
from .calls import CALLS
from .dead_letters import DEAD_LETTERS
from .feature import Feature
from .full_queues import FULL_QUEUES
from .gathers import GATHERS
from .group_letters import GROUP_LETTERS
from .hosts import HOSTS_OF_POOLS
from .jobs import JOBS
from .keys import ORDER_BY_KEY
from .large_values import LARGE_VALUES
from .late_results import LATE_RESULTS
from .local_reads import LOCAL_READS
from .moments import MOMENTS
from .priorities import PRIORITIES
from .recreated_queues import RECREATED_QUEUES
from .schedules import SCHEDULES
from .seeks import SEEKS
from .shared_leases import SHARED_LEASES
from .survivors import SURVIVORS
from .tasks import PULLS_FOR_TASKS
from .tenants import TENANTS
from .throttles import THROTTLES
from .times_to_live import TIMES_TO_LIVE
from .uniques import UNIQUES

__all__ = ["FEATURES", "Feature"]

FEATURES = (
    CALLS, DEAD_LETTERS, FULL_QUEUES, GATHERS, GROUP_LETTERS, JOBS, LOCAL_READS, ORDER_BY_KEY, PRIORITIES, SCHEDULES,
    MOMENTS, PULLS_FOR_TASKS, SEEKS, THROTTLES, TIMES_TO_LIVE, UNIQUES, ACCOUNTING, SHARED_LEASES, TENANTS,
    LATE_RESULTS, ARRAYS, LARGE_VALUES, SURVIVORS, RECREATED_QUEUES, HOSTS_OF_POOLS,
)  # fmt: skip
