"""A crash test in which two users work in their shells while the services and the primary node are killed in turn.

The users must notice nothing but slower responses. Afterwards, each job must have been forecast exactly once.
"""

import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from threading import Event

from shared.local import EXAMPLES, User
from shared.requests import ask

from penstock.cli.local.private_cluster import wait_until

from .names import ADMINISTRATION, FORECASTS, FORECASTS_DONE, JOBS, RESULTS, WAITING
from .office import Office

PATIENCE_S = 60.0
QUEUES = 2


class Person:
    """A simulated user who types commands into a shell subprocess."""

    def __init__(self, office: Office, user: User) -> None:
        self.user, self.jobs, self.answers, self.longest_s = user, list[str](), 0, 0.0
        command = [sys.executable, "-m", "forecast_office", "shell", str(office.address_file), "--user", user.name]
        environment = os.environ | {"OFFICE_PASSWORD": user.password}
        self.shell = subprocess.Popen(
            command, cwd=EXAMPLES, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.read()

    def read(self) -> str:
        """Return the shell's output up to the next prompt."""
        assert self.shell.stdout is not None
        text, prompt = b"", f"{self.user.name}> ".encode()
        while not text.endswith(prompt):
            more = os.read(self.shell.stdout.fileno(), 65536)
            assert more, f"the shell of {self.user.name} has ended: {text.decode()}"
            text += more
        return text.removesuffix(prompt).decode()

    def say(self, command: str) -> str:
        assert self.shell.stdin is not None
        began = time.monotonic()
        self.shell.stdin.write(f"{command}\n".encode())
        self.shell.stdin.flush()
        answer = self.read()
        assert "Sorry" not in answer, f"{command}: {answer}"
        self.longest_s = max(self.longest_s, time.monotonic() - began)
        self.answers += 1
        return answer

    def work(self, evening: Event, seed: int) -> None:
        dice = random.Random(seed)
        while not evening.is_set():
            queue = dice.randint(1, QUEUES)
            assets = ",".join(map(str, dice.sample(range(101), dice.randint(1, 5))))
            self.jobs.append(self.say(f"add_job {assets} {queue}").split()[1])
            self.say(dice.choice([f"pull_job {queue}", "get_queues"]))


def run(kills: int) -> str:
    """Run the drill and return a one-line summary. Raises AssertionError if a user saw an error or a job was lost."""
    users = [User("ana", "office-manager"), User("bob", "office-manager")]
    with Office(*users, nodes=3) as office, ThreadPoolExecutor(len(users)) as threads:
        for _ in range(QUEUES):
            ask(office.admin, ADMINISTRATION, "create_queue")
        people, evening = [Person(office, user) for user in users], Event()
        working = [threads.submit(person.work, evening, seed) for seed, person in enumerate(people)]
        try:
            for _, victim in zip(range(kills), cycle([*office.services, "primary"]), strict=False):
                service = office.services.get(victim)
                killed = service or office.cluster.nodes[office.cluster.settle()]
                killed.kill()
                if service is not None:
                    service.start()
                goals = {person: person.answers + 3 for person in people}
                wait_until(
                    lambda goals=goals: (
                        any(each.done() for each in working) or all(each.answers >= goals[each] for each in goals)
                    ),
                    f"the {victim} was killed, and somebody got no answer",
                    PATIENCE_S,
                )
                if service is None:
                    killed.start()
        finally:
            evening.set()
            for each in working:
                each.result()
        for queue in range(1, QUEUES + 1):
            people[0].say(f"pull_jobs {queue}")
        for person in people:
            person.shell.communicate(b"exit\n")
        jobs = check(office, sorted(people[0].jobs + people[1].jobs))
        longest_s = max(person.longest_s for person in people)
        return f"{kills} kills, the longest answer took {longest_s:.1f} s; {jobs} jobs, each was forecast once"


def check(office: Office, added: list[str]) -> int:
    """Check the tables and queues against the job ids that the users received, and return the number of jobs."""
    wait_until(lambda: not office.admin.describe(FORECASTS_DONE).unfinished, "results are left", PATIENCE_S)
    jobs, results = ({row.key: row.value for row in office.admin.table(name).scan()} for name in (JOBS, RESULTS))
    assert sorted(jobs) == sorted(results) == added, f"added {added}, jobs {sorted(jobs)}, results {sorted(results)}"
    for id, job in jobs.items():
        assert (job["status"], [*results[id]]) == ("done", job["assets"]), (id, job, results[id])
        assert all(0 <= value <= 1 for value in results[id].values()), results[id]
    assert office.admin.describe(FORECASTS).done == len(jobs), "a job was forecast twice"
    assert not any(office.admin.describe(f"{WAITING}{queue}").unfinished for queue in range(1, QUEUES + 1))
    return len(jobs)
