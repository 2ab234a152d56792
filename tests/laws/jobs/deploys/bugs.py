"""Bugs that the laws for deploys have to find. Each has the name of its law."""

import time

from ..bugs import bug

VERSIONS = "penstock.broker.node.other_versions"


def hand_nothing_on(right, versions, session, command, names):
    return command


def withhold_from_all(right, withheld, first, end):
    return True, right(withheld, first, end)[1]


def start_grace_period(right, supervisor):
    supervisor._stopped_s = time.monotonic()
    return True


def ignore_link(right, directory):
    return directory.real


def ignore_import_error(right, restarter, edited):
    right(restarter, edited)
    return ""


SURVIVES = bug("the primary hands no refused job on", {f"{VERSIONS}.OtherVersions.decide": hand_nothing_on})
WORKS = bug("refused jobs are withheld from all pools", {f"{VERSIONS}.WithheldJobs.judge": withhold_from_all})
ONCE = bug(
    "a restart gives running jobs only the grace period",
    {"penstock.compute.pool.supervisor.Supervisor._pause_for_restart": start_grace_period},
)
UPDATES = bug(
    "a pool restarts in its old directory", {"penstock.common.working_directory.WorkingDirectory.resolve": ignore_link}
)
KEEPS = bug(
    "a pool restarts although the new code is broken",
    {"penstock.compute.pool.restarting.Restarter.try_code": ignore_import_error},
)
