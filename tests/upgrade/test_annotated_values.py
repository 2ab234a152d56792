"""Named tuples, counters and dataclasses cross between releases, in jobs and in their results."""

import json
import sys

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401

from .old_release import LAST, NEXT, NINTH, OldRelease, unpack_release

pytestmark = pytest.mark.slow

TASKS = """
    import collections, dataclasses, typing
    import penstock

    class Point(typing.NamedTuple):
        x: int
        y: int

    @dataclasses.dataclass
    class Route:
        start: Point

    @penstock.task(queue=QUEUE + "-parents", max_failures=1)
    def make_points() -> list[Point]:
        return [Point(1, 2)]

    @penstock.task(queue=QUEUE + "-parents", max_failures=1)
    def make_counts() -> collections.Counter[str]:
        return collections.Counter(a=2)

    @penstock.task(queue=QUEUE + "-parents", max_failures=1)
    def make_route() -> Route:
        return Route(Point(3, 4))

    @penstock.task(queue=QUEUE, max_failures=1)
    def show(points: list[Point], counts: collections.Counter[str], route: Route | None = None) -> list[str]:
        return [repr(points), repr(counts), repr(route)]
"""
SCRIPT = """
    import json
    from routes import make_counts, make_points, make_route, show

    parents = [task.enqueue() for task in (make_points, make_counts, make_route)]
    print(json.dumps({
        "results": [repr(job.result(100)) for job in parents],
        "child": show.enqueue(*parents).result(100),
        "arguments": show.enqueue(make_points(), make_counts()).result(100),
        "arguments with a dataclass": show.enqueue(make_points(), make_counts(), make_route()).result(100),
    }))
"""
POINTS, PLAIN_POINTS = "[Point(x=1, y=2)]", "[(1, 2)]"
COUNTS, PLAIN_COUNTS = "Counter({'a': 2})", "{'a': 2}"
ROUTE = "Route(start=Point(x=3, y=4))"


def run_script(desk, release):  # noqa: F811
    """Return what a submitter of this release has seen, and its warnings."""
    script = desk.write("submit.py", SCRIPT)
    process = desk.run(sys.executable, script, PYTHONPATH=str(release.path))
    return json.loads(process.stdout), process.stderr


@pytest.fixture
def releases(tmp_path):
    return unpack_release(tmp_path / "old", LAST), OldRelease(tmp_path / "new", NEXT)


def start_pools(desk, parent_release, child_release):  # noqa: F811
    desk.write("routes.py", TASKS)
    desk.pool("--tasks=routes", f"--queue={desk.queue}-parents", queue=False, program=parent_release.program)
    desk.pool("--tasks=routes", program=child_release.program)


@pytest.mark.long_except("child")
@pytest.mark.parametrize("old_pool", ["parent", "child", "none"])
def test_annotated_values_pass_between_this_version_and_the_last_release(desk, releases, old_pool):  # noqa: F811
    old, new = releases
    start_pools(desk, old if old_pool == "parent" else new, old if old_pool == "child" else new)

    # An old pool refuses the results that a new pool has made for a new program, so pools are upgraded first.
    for release in [old] if old_pool == "child" else releases:
        seen, warnings = run_script(desk, release)
        assert "plain" not in warnings
        assert seen["results"] == seen["child"] == [POINTS, COUNTS, ROUTE]
        assert seen["arguments"] == [POINTS, COUNTS, "None"]
        assert seen["arguments with a dataclass"] == [POINTS, COUNTS, ROUTE]


@pytest.mark.long
def test_the_last_release_gets_long_counters_and_batches_from_a_new_pool(desk, releases):  # noqa: F811
    tasks = """
        import collections, penstock

        @penstock.task(queue=QUEUE, batch=True)
        def count(jobs) -> list[collections.Counter[int]]:
            return [collections.Counter(range(job["size"])) for job in jobs]
    """
    script = """
        from counts import count
        print([type(count.enqueue(size=size).result(100)).__name__ for size in (0, 3, 100, 70_000)])
    """
    old, _ = releases
    desk.write("counts.py", tasks)
    desk.pool("--tasks=counts")
    assert desk.python(script, PYTHONPATH=str(old.path)).stdout == f"{['Counter'] * 4}\n"


@pytest.mark.long
def test_the_arguments_in_a_job_of_0_9_0_stay_plain(desk, releases, tmp_path):  # noqa: F811
    _, new = releases
    start_pools(desk, new, new)

    seen, _ = run_script(desk, unpack_release(tmp_path / "ninth", NINTH))

    assert seen["arguments"] == [PLAIN_POINTS, PLAIN_COUNTS, "None"]
    assert seen["arguments with a dataclass"] == [PLAIN_POINTS, PLAIN_COUNTS, ROUTE]
