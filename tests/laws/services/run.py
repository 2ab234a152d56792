"""Plays a plan in the application simulator, with a supervisor for the service and a slow reader of its outputs."""

import re
import time
import traceback
from contextlib import nullcontext
from functools import partial
from itertools import count
from pathlib import Path
from pkgutil import resolve_name

from sim.planting import planted

import penstock
from penstock.testing.simulation.faults import Faults
from penstock.testing.simulation.patches import install_patches
from penstock.testing.simulation.simulate import silence_output
from penstock.testing.simulation.world import World

from .history import History
from .laws import SLACK_S, judge
from .plan import CHOICES, FAULTS, INPUTS, KEYS, NOTE_SIZE_MAX, NOTES, Plan
from .service import MAX_MESSAGE, BadInput, serve
from .styles import STYLES, stop_profiling

PATIENCE_S = 200
LIMITS = {"none": {}, "max_messages": {"max_messages": 10}, "max_bytes": {"max_bytes": 1000}}


class ServiceWorld(World):
    """A world that ends when its last process, the reader, returns."""

    def _is_idle(self) -> bool:
        return self.processes[-1].is_finished


class PlannedFault(Faults):
    """The plan's fault. The calls of all threads count together, because a single thread may make very few."""

    def __init__(self, history: History) -> None:
        plan, self._history = history.plan, history
        super().__init__(plan.seed, (), [f"service@{plan.moment}={plan.event}"] if plan.event in FAULTS else [])
        self._calls = count(1)

    def draw_fault(self, *_):
        return super().draw_fault("service", next(self._calls))


class FaultByProgress(PlannedFault):
    """The plan's fault, after a number of inputs. Releases make different calls, but reach this point alike."""

    def draw_fault(self, *_):
        moment = self._history.plan.moment
        is_due = self._history.runs.total() > moment % INPUTS and next(self._calls) == 1
        return Faults.draw_fault(self, "service", moment) if is_due else None


def play(plan: Plan, bug: str = "", story: Path | None = None) -> dict[str, list[str]]:
    """Return the violations by law. `bug` names a `PlantedBug`, and `story` is a file for the run's events."""
    with planted(resolve_name(bug)) if bug else nullcontext(), silence_output():
        try:
            history = record(plan, story)
            # After a kill or a restart, the time depends on luck and on the supervisor.
            is_comparable = not (history.restarts or history.left or plan.event in ("kill_worker", "lose_reply"))
            if is_comparable and history.seconds > SLACK_S and plan.receipt != "wait":
                history.careful_seconds = record(plan.changed(receipt="wait")).seconds
        except Exception:
            return {"error": [traceback.format_exc(limit=-4)]}
    return judge(history)


def reduced(plan: Plan, law: str, bug: str = "") -> Plan:
    """Return a plan that breaks the same law, and is closer to the manual's loop."""
    for part in plan.unusual:
        simpler = plan.changed(**{part: CHOICES[part][0]})
        if law in play(simpler, bug):
            plan = simpler
    return plan


def record(plan: Plan, story: Path | None = None, fault: type[PlannedFault] = PlannedFault) -> History:
    history = History(plan)
    world = ServiceWorld(plan.seed, fault(history), lambda *_: False, story is not None)
    version = world.network.primary.surroundings.node_info["version"]
    with install_patches(world), world:
        try:
            world.run_alone("setup", partial(fill, plan))
            world.start("service", partial(supervise, history))
            world.start("reader", partial(read, history), is_spared=True)
            world.run()
        finally:
            if story:
                story.write_text(f"The broker has version {version}.\n{world.story}\n")
        restarts = [*history.restarts]
    history.restarts = restarts  # An error while the world ends is no restart.
    return history


def fill(plan: Plan) -> None:
    options = {"max_failures": plan.max_failures, "ordered_by": "key" if plan.keyed else None}
    with penstock.connect() as client, client.producer("in") as producer:
        if plan.source == "topic":
            client.create_topic("in", **options)
            client.create_group("in", "service")
        else:
            client.create_queue("in", max_leased=plan.max_leased, **options)
        if plan.notes != "none":
            client.create_queue("notes", max_message=NOTE_SIZE_MAX)
        if plan.event != "output_late":
            create_outputs(client, plan)
        for number in range(INPUTS):
            producer.send(b"%d" % number, key=f"key{number % KEYS}")


def create_outputs(client, plan: Plan) -> None:
    for queue in plan.output_queues:
        client.create_queue(queue, max_message=MAX_MESSAGE if plan.bad == "too_large" else None, **LIMITS[plan.limit])


def supervise(history: History) -> None:
    """Restart the service whenever it ends. A hopeless service is restarted rarely, to save processor time."""
    stop_profiling()
    for life in range(PATIENCE_S):
        try:
            STYLES[history.plan.style].run(serve(history))
            history.restarts.append("end")
        except (BadInput, penstock.PenstockError) as error:
            history.restarts.append(type(error).__name__)
        print("that it has ended:", history.restarts[-1])  # noqa: T201  This goes into the story.
        time.sleep(1 if life < INPUTS else 60)


def read(history: History) -> None:
    """Read the outputs slowly, until no input is left or the time is up."""
    plan, began = history.plan, time.monotonic()
    time.sleep({"reader_away": 8, "output_late": plan.moment / 50}.get(plan.event, 0))
    with penstock.connect(retry_for="1h") as client:
        if plan.event == "output_late":
            create_outputs(client, plan)
        consumer = client.consumer(plan.output_queues, prefetch=0)
        while history.seconds < PATIENCE_S:
            history.seconds = time.monotonic() - began
            info = client.describe_group("in", "service") if plan.source == "topic" else client.describe("in")
            history.left = info.ready + info.leased + info.delayed + info.waiting
            messages = consumer.receive_many(1000 if plan.limit == "none" else 7, min(0.1 + history.seconds / 10, 9))
            for message in messages:
                index = message.json()["index"] if plan.send == "json" else re.search(rb"\d+", message.body)[0]
                history.arrived[message.queue][message.offset] = int(index)
            if messages:
                consumer.ack_many(messages)
                time.sleep(0.2)
            elif not history.left:
                break
        if plan.notes != "none":
            history.stored_notes = [int(note.body) for note in client.peek("notes", 2 * NOTES)]
        dead_queues = [queue.name for queue in client.list_queues() if queue.name.endswith(".dead")]
        history.dead = {int(letter.body) for name in dead_queues for letter in client.peek(name, 1000)}
