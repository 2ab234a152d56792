"""Defines the broker's users, and starts all services locally."""

from shared.local import Local, Program, User

from .masterdata import MAILBOX

PEOPLE = User("ada", "admin"), User("max", "manager"), User("olga", "other")
MASTERDATA = User("masterdata", "manager")


def start(local: Local, port: int) -> tuple[Program, Program]:
    """Start the queue service and the master data service, and return both processes in that order."""
    local.admin.create_queue(MAILBOX, exist_ok=True)
    masterdata = local.run(MASTERDATA.name, "job_results", "masterdata")
    queues = local.run_service(port, "job_results", "service", local.address, "--port", str(port), "--masterdata")
    return queues, masterdata
