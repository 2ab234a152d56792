"""The user's own modules are found and read."""

import sys

from penstock.sources import modules


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(text.encode())


def test_imports_are_found_however_they_are_written():
    text = (
        "\ufeffimport a.b, c as d\r\nfrom e.f import g\rdef h():\n\tif x: import größe; import i\n"
        "    import j, \\\n      k\nimport_module('l.m')\nfrom . import n\n# import o\n"
    )
    assert modules.imports_in(text.encode()) == {"a", "c", "e", "größe", "i", "j", "k", "l"}


def test_own_modules_are_those_that_can_be_reached_and_are_not_installed(tmp_path, monkeypatch):
    write(tmp_path / "own", {
        "reach_main.py": "def f():\n    import reach_package.used, json, reach_installed, reach_space.part",
        "reach_package/__init__.py": "", "reach_package/deep/other.py": "import reach_lazy", "reach_lazy.py": "",
        "reach_space/part.py": "", "reach_unused.py": "", "reach_package/.env": "", "reach_package/.hidden/x.py": "",
    })  # fmt: skip
    write(tmp_path / "target", {"reach_installed.py": "", "reach_installed-1.dist-info/METADATA": ""})
    (tmp_path / "own/reach_package/loop").symlink_to(tmp_path / "own/reach_package")
    monkeypatch.syspath_prepend(tmp_path / "own")
    monkeypatch.syspath_prepend(tmp_path / "target")
    assert sorted(modules.collect_reachable({}, ["reach_main"])) == [
        "reach_lazy", "reach_main", "reach_package", "reach_package.deep.other", "reach_space.part",
    ]  # fmt: skip


def test_an_edit_after_the_import_is_reported(tmp_path, monkeypatch, caplog):
    monkeypatch.syspath_prepend(tmp_path)
    for name, edit in (
        ("edited_function", ("x + 1", "x + 2")),
        ("edited_constant", ("0.5", "0.75")),
        ("same", ("", "")),
    ):
        text = "RATE = 0.5\ndef f(x): return x + 1\n"
        write(tmp_path, {f"{name}_module.py": text})
        module = __import__(f"{name}_module")
        write(tmp_path, {f"{name}_module.py": text.replace(*edit)})
        modules.sources_of({module.__name__: sys.modules.pop(module.__name__)})
        assert (f"{name}_module.py was edited" in caplog.text) == (name != "same")
