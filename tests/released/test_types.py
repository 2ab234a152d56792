"""Type checkers and tools that read annotations keep working for the programs of earlier releases."""

import subprocess
import sys

import pytest

from .imports import imports

pytestmark = pytest.mark.slow

# A new process is needed, because an import by another test could define a missing name.
RESOLVE = """
import inspect, typing, penstock, penstock.testing

assert typing.get_type_hints(penstock.Executor.submit)["return"] is penstock.JobFuture
count = 0
for module in penstock, penstock.testing:
    for value in [getattr(module, name) for name in module.__all__]:
        names = [name for name in dir(value) if name[0] != "_" or name[-2:] == "__"] if inspect.isclass(value) else []
        for member in [value, *(inspect.getattr_static(value, name) for name in names)]:
            member = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
            if member is value and inspect.isclass(value) or inspect.isfunction(member):
                typing.get_type_hints(member)
                count += 1
print(count)
"""


def test_the_annotations_of_all_public_names_can_be_resolved():
    ended = subprocess.run([sys.executable, "-P", "-c", RESOLVE], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    assert int(ended.stdout) > 500


def test_mypy_finds_every_import_of_a_released_manual_or_example(tmp_path):
    found = {tuple(promise.subject.split()[1:]) for promise in imports()}
    assert ("penstock.peers.users.addresses", "Token") in found
    found |= {("penstock.client", "Executor"), ("penstock.client", "JobFuture")}
    lines = [f"from {module} import {name} as name_{number}" for number, (module, name) in enumerate(sorted(found))]
    (tmp_path / "program.py").write_text("\n".join(lines))
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "program.py"]
    checked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr
