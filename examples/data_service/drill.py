"""A crash test in which riders count their trips while masters, workers, services and primary nodes are killed.

After each write, the rider reads the count back, and it must be exact. A lower count would mean a lost write or a stale
read. A higher count would mean that a write was executed twice.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import cycle
from uuid import uuid4

from shared.caller import Refused, WebCaller
from shared.local import Local, Program

from penstock.cli.local.ports import ReservedPorts

from .run import ROLES, USERS, start

VICTIMS = "master", "worker", "master", "primary", "master", "service"


def run(seconds: float, riders: int = 4, kill_every_s: float = 3) -> str:
    with closing(ReservedPorts()) as ports, Local(USERS, ROLES, nodes=3) as local:
        port = int(ports.endpoint().rpartition(":")[2])
        service = start(local, port, window_s=5, most=4)
        url = f"http://127.0.0.1:{port}"
        reader = WebCaller(url, local.token("rita"))
        end_s = time.monotonic() + seconds
        with ThreadPoolExecutor(riders) as threads:
            trips = [threads.submit(ride, WebCaller(url, local.token("wilma")), n, end_s) for n in range(riders)]
            try:  # Restart nodes from this thread, because a node exits when the thread that started it exits.
                kill_in_turn(local, service, WebCaller(url, local.token("otto")), end_s, kill_every_s)
            finally:
                counts = [each.result() for each in trips]
        rows = reader.ask("POST", "read", {"sql": "SELECT trips FROM riders ORDER BY id"})["rows"]
        found = [row["trips"] for row in rows]
        assert found == counts, f"the riders have counted {counts}, and the database {found}"
    return f"{sum(counts)} writes: none was lost or made twice, and each rider has read his own at once"


def ride(caller: WebCaller, rider: int, end_s: float) -> int:
    """Record and verify one trip after another until `end_s`, and return the number of trips."""
    create = {"sql": "INSERT INTO riders (id, name) VALUES (?, ?)", "values": [rider, f"rider {rider}"]}
    caller.ask("POST", f"write?request={uuid4()}", create)
    trips = 0
    while time.monotonic() < end_s:
        trips += 1
        travel = {"sql": "UPDATE riders SET trips = trips + 1 WHERE id = ?", "values": [rider]}
        caller.ask("POST", f"write?request={uuid4()}", travel)
        (row,) = caller.ask("POST", "read", {"sql": "SELECT trips FROM riders WHERE id = ?", "values": [rider]})["rows"]
        assert row["trips"] == trips, f"rider {rider} has made {trips} trips and reads {row['trips']}"
    return trips


def kill_in_turn(local: Local, service: Program, operator: WebCaller, end_s: float, kill_every_s: float) -> None:
    for victim in cycle(VICTIMS):
        time.sleep(kill_every_s)
        if time.monotonic() > end_s:
            return
        print(f"kill -9 of the {victim}")
        if victim == "primary":
            node = local.cluster.nodes[local.cluster.settle()]
            node.kill()
            node.start()
        elif victim == "service":
            service.kill()
            service.start()
        else:
            try:
                operator.ask("POST", f"crash/{victim}")
            except Refused as error:  # The worker that was killed last has not been replaced yet.
                print(error)
