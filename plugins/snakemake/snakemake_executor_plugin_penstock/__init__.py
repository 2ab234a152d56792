"""`snakemake --executor penstock`: the jobs of a workflow run in the pools of a Penstock broker.

Snakemake imports this module at each start, also in each job. So it imports Penstock only when it runs a workflow.
"""

# Types are checked without Snakemake.
# mypy: ignore-errors

from dataclasses import dataclass, field
from typing import Optional

from snakemake_interface_executor_plugins.settings import CommonSettings, ExecutorSettingsBase

from .executor import Executor

__all__ = ["Executor", "ExecutorSettings", "common_settings"]

ENDPOINT = "Address of the broker, such as tcp://HOST:7470. Without it, the one that all programs with Penstock use."
QUEUE = "Queue of a pool that runs programs: penstock pool start --allow-commands."


@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    """Snakemake makes options of these, such as --penstock-queue. It reads the types, so they must not be texts."""

    endpoint: Optional[str] = field(default=None, metadata={"help": ENDPOINT})  # noqa: UP045
    queue: Optional[str] = field(default="commands", metadata={"help": QUEUE})  # noqa: UP045


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=True,
    pass_envvar_declarations_to_cmd=False,  # the executor gives them to the job
    auto_deploy_default_storage_provider=False,
)
