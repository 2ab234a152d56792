"""Starts the whole application locally: a broker with users, the HTTP service, and the workforce with its workers."""

from shared.local import Local, Program, User

from penstock.cli.local.private_cluster import wait_until

from .worker import READS, WORKERS, WRITES, create, running

WORKERS_S = 60.0  # Seconds to wait for workers. After a kill -9, the old master's lease has to expire first.
READER = ["push:data.reads", "pull:data.workers"]
ROLES = {
    "reader": READER,
    "writer": [*READER, "push:data.writes"],
    "operator": [*READER, "push:data.workers"],  # Operators may crash workers.
    "worker": ["push:data.*", "pull:data.*"],
}
USERS = User("rita", "reader"), User("wilma", "writer"), User("otto", "operator"), User("workforce", "worker")


def start(local: Local, port: int, window_s: float, most: int) -> Program:
    """Start the workforce and the service. Return the service once a master and another worker are running."""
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
