"""All parts on this machine: a broker with users, the service, and the workforce with its workers."""

from __future__ import annotations

from shared.local import Local, Program, User

from penstock.cli.local.private_cluster import wait_until

from .worker import READS, WORKERS, WRITES, create, running

WORKERS_S = 60.0  # after kill -9 of everything, the lease of the former master ends first
READER = ["push:data.reads", "pull:data.workers"]
ROLES = {
    "reader": READER,
    "writer": [*READER, "push:data.writes"],
    "operator": [*READER, "push:data.workers"],  # may crash workers
    "worker": ["push:data.*", "pull:data.*"],
}
USERS = User("rita", "reader"), User("wilma", "writer"), User("otto", "operator"), User("workforce", "worker")


def start(local: Local, port: int, window_s: float, most: int) -> Program:
    """Returns the service, once there are a master and another worker."""
    create(local.admin)
    local.run("workforce", "data_service", "workforce", "--window", str(window_s), "--most", str(most))
    service = local.run_service(port, "data_service", "service", local.address, "--port", str(port))
    workers = local.admin.table(WORKERS)
    wait_until(
        lambda: {*running({row.key: row.value for row in workers.scan()}).values()} == {READS, WRITES},
        "no workers come",
        WORKERS_S,
    )
    return service
