"""The working directory is found again by the name that the user has typed."""

import os
import sys

import pytest

from penstock.common.working_directory import WorkingDirectory


def test_the_typed_name_counts_only_while_it_leads_to_the_current_directory(tmp_path, monkeypatch):
    (release := tmp_path.resolve() / "one").mkdir()
    (link := tmp_path / "current").symlink_to(release)
    monkeypatch.chdir(link)
    for typed, name in (link, link), (tmp_path, release), (".", release), (tmp_path / "missing", release):
        monkeypatch.setenv("PWD", str(typed))
        assert WorkingDirectory.find()[:2] == (str(name), str(release))


def test_only_paths_inside_the_directory_move():
    directory = WorkingDirectory("/app/current", "/app/1")
    target = WorkingDirectory("/app/current", "/app/2")
    path = os.pathsep.join(["/app/1/.venv/bin", "/app/10/bin", "/app/current", "src"])
    moved = os.pathsep.join(["/app/2/.venv/bin", "/app/10/bin", "/app/2", "src"])
    assert directory.move_variables({"PATH": path, "PYTHONPATH": "/lib", "DATA": "/app/1"}, target) == {"PATH": moved}
    assert directory.move_program("/app/1/.venv/bin/python", target) == "/app/1/.venv/bin/python"


@pytest.mark.parametrize(
    ("entered", "source", "expected"),
    [
        ("current/src", "PWD", "2/src"),
        (".", "program", "."),
        ("current/src", "program", "2/src"),
        (".", "PYTHONPATH", "."),
    ],
)
def test_everything_below_a_typed_link_follows_it(tmp_path, monkeypatch, entered, source, expected):
    root = tmp_path.resolve()
    (root / "1/src").mkdir(parents=True)
    link = root / "current"
    link.symlink_to("1")
    monkeypatch.chdir(root / entered)
    monkeypatch.setenv("PWD", str(root / entered) if source == "PWD" else "/")
    monkeypatch.setenv("PYTHONPATH", str(link) if source == "PYTHONPATH" else "")
    monkeypatch.setattr(sys, "argv", [f"{link}/.venv/bin/penstock" if source == "program" else "penstock"])
    directory = WorkingDirectory.find()

    link.unlink()
    link.symlink_to("2")
    target = directory.follow()
    assert target.real == str(root / expected)
    assert directory.move(f"{root}/1/.venv/bin/python", target) == f"{root}/2/.venv/bin/python"
    assert directory.move_variables({"PYTHONPATH": str(link)}, target) == {"PYTHONPATH": f"{root}/2"}
