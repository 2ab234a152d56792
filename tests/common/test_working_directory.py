"""The working directory is found again by the name that the user has typed."""

import os

from penstock.common.working_directory import WorkingDirectory


def test_the_typed_name_counts_only_while_it_leads_to_the_current_directory(tmp_path, monkeypatch):
    (release := tmp_path.resolve() / "one").mkdir()
    (link := tmp_path / "current").symlink_to(release)
    monkeypatch.chdir(link)
    for typed, name in (link, link), (tmp_path, release), (".", release), (tmp_path / "missing", release):
        monkeypatch.setenv("PWD", str(typed))
        assert WorkingDirectory.find() == (str(name), str(release))


def test_only_paths_inside_the_directory_move():
    directory = WorkingDirectory("/app/current", "/app/1")
    path = os.pathsep.join(["/app/1/.venv/bin", "/app/10/bin", "/app/current", "src"])
    moved = os.pathsep.join(["/app/2/.venv/bin", "/app/10/bin", "/app/2", "src"])
    assert directory.move_variables({"PATH": path, "PYTHONPATH": "/lib", "DATA": "/app/1"}, "/app/2") == {"PATH": moved}
    assert directory.move_program("/app/1/.venv/bin/python", "/app/missing") == "/app/1/.venv/bin/python"
