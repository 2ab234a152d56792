"""The tests that Snakemake has for authors of plugins. test_snakemake.py runs them in a process of their own: Snakemake
changes signals, directories and logs of its process."""

import os

from snakemake.common.tests import TestWorkflowsLocalStorageBase
from snakemake_executor_plugin_penstock import ExecutorSettings


class TestWorkflows(TestWorkflowsLocalStorageBase):
    __test__ = True

    def get_executor(self) -> str:
        return "penstock"

    def get_executor_settings(self) -> ExecutorSettings:
        return ExecutorSettings(endpoint=os.environ["PENSTOCK_ENDPOINT"])
