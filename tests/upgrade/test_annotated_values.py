"""Named tuples, counters and dataclasses cross between 0.9.0 and the working tree, in jobs and in their results."""

import json
import sys

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401

from .old_release import NEXT, NINTH, OldRelease, unpack_release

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
    return unpack_release(tmp_path / "old", NINTH), OldRelease(tmp_path / "new", NEXT)


def start_pools(desk, parent_release, child_release):  # noqa: F811
    desk.write("routes.py", TASKS)
    desk.pool("--tasks=routes", f"--queue={desk.queue}-parents", queue=False, program=parent_release.program)
    desk.pool("--tasks=routes", program=child_release.program)


def test_results_of_an_old_pool_stay_plain_and_a_new_pool_takes_the_jobs_of_both_releases(desk, releases):  # noqa: F811
    old, new = releases
    start_pools(desk, parent_release=old, child_release=new)

    seen_by_old, _ = run_script(desk, old)
    seen_by_new, warnings = run_script(desk, new)

    for seen in seen_by_old, seen_by_new:
        assert seen["results"] == [PLAIN_POINTS, PLAIN_COUNTS, ROUTE]
        assert seen["child"] == [PLAIN_POINTS, PLAIN_COUNTS, ROUTE]
    assert "plain" in warnings
    assert seen_by_old["arguments"] == [PLAIN_POINTS, PLAIN_COUNTS, "None"]
    assert seen_by_old["arguments with a dataclass"] == [PLAIN_POINTS, PLAIN_COUNTS, ROUTE]
    assert seen_by_new["arguments"] == [POINTS, COUNTS, "None"]
    assert seen_by_new["arguments with a dataclass"] == [POINTS, COUNTS, ROUTE]


def test_both_releases_read_the_results_of_a_new_pool_and_an_old_pool_takes_their_jobs(desk, releases):  # noqa: F811
    old, new = releases
    start_pools(desk, parent_release=new, child_release=old)

    seen_by_old, _ = run_script(desk, old)
    seen_by_new, warnings = run_script(desk, new)

    assert seen_by_new["results"] == [POINTS, COUNTS, ROUTE]
    assert "plain" not in warnings
    assert seen_by_old["results"] == [PLAIN_POINTS, PLAIN_COUNTS, ROUTE]
    for seen in seen_by_old, seen_by_new:
        assert seen["child"] == [PLAIN_POINTS, PLAIN_COUNTS, ROUTE]
        assert seen["arguments"] == [PLAIN_POINTS, PLAIN_COUNTS, "None"]
        assert seen["arguments with a dataclass"] == [PLAIN_POINTS, PLAIN_COUNTS, ROUTE]
