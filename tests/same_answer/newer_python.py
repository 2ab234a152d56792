"""Scripts that need a newer Python than the oldest supported one. tests/release/test_versions.py runs them."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from same_answer.runner import Comparison, run_python

TYPE_STATEMENTS = """
    from dataclasses import dataclass

    type Vector = list[float]
    type Tree[T] = T | list[Tree[T]]

    @dataclass
    class Box[T]:
        content: Tree[T]

    def first[T](values: list[T]) -> T:
        return values[0]

    def work(x: int) -> Box[Vector]:
        return Box[Vector]([first([x]), str(Vector.__value__), Tree.__name__])
"""
LAZY_ANNOTATIONS = """
    from dataclasses import dataclass, fields
    from typing import TYPE_CHECKING, get_type_hints

    if TYPE_CHECKING:
        from collections.abc import Sequence

    @dataclass
    class Node:
        value: int
        parent: Node | None = None
        children: Sequence[Node] = ()

    def scale(x: Later) -> float:
        return 2.0 * x

    def work(x: Sequence[int]) -> Node:
        return Node(x, Node(scale(x))), [field.name for field in fields(Node)], get_type_hints(scale)["x"].__name__

    class Later:
        pass
"""
STOPPING = """
    import os, sys, time
    from concurrent.futures import CancelledError
    from concurrent.futures.process import BrokenProcessPool
    from pathlib import Path

    def wait_until(condition):
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline
            time.sleep(0.01)

    def work():
        Path("pid.new").write_text(str(os.getpid()))
        os.rename("pid.new", "pid")
        time.sleep(100)

    def has_exited(pid):
        try:
            os.kill(pid, 0)
        except ProcessLookupError:
            return True

    if __name__ == "__main__":
        with Pool() as pool:
            future = pool.submit(work)
            wait_until(Path("pid").exists)
            getattr(pool, sys.argv[1])()
            try:
                future.result(timeout=60)
            except (BrokenProcessPool, CancelledError):
                print("the call has no result")
            try:
                pool.submit(abs, 1)
            except RuntimeError:
                print("new calls are refused")
        wait_until(lambda: has_exited(int(Path("pid").read_text())))
"""
STOPPED = "the call has no result\nnew calls are refused\n"


def compare_newer_scripts(python: Path, environment: Mapping[str, str], directory: Path) -> None:
    """Compare Penstock with the standard executor for each script that this Python can run."""
    minor = int(run_python(["-c", "import sys; print(sys.version_info.minor)"], directory, environment, python).stdout)
    if minor >= 12:
        Comparison(directory / "type-statements", python, environment)(TYPE_STATEMENTS)
    if minor >= 14:
        Comparison(directory / "lazy-annotations", python, environment)(LAZY_ANNOTATIONS)
        for method in ("terminate_workers", "kill_workers"):
            Comparison(directory / method, python, environment)(STOPPING, arguments=[method])
