"""The digest of `setup` changes exactly when a shell would give the calls another value."""

import subprocess

import pytest

from penstock.executor.cluster import node_setup


@pytest.mark.parametrize(
    "setup",
    [
        'ROOT=$PWD; . "$ROOT/site.sh"',
        "export MODE=$DATA_PATH/mesh",
        'eval "$(cat site.sh)"',
        "source <(cat site.sh)",
        "for each in *.sh; do . ./$each; done",
        "export PATH=/opt:${PATH} MODE=1",
    ],
)
@pytest.mark.parametrize("change", ["file", "DATA_PATH", "PATH"])
def test_the_digest_follows_the_effect(setup, change, tmp_path, monkeypatch):
    def observe():
        return node_setup.digest_of_setup(setup), subprocess.check_output(["/bin/bash", "-c", f"{setup}; echo $MODE"])

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PWD", str(tmp_path))
    (site := tmp_path / "site.sh").write_text("export MODE=a")
    before = observe()
    site.write_text("export MODE=b") if change == "file" else monkeypatch.setenv(change, "/other:/bin")
    after = observe()
    assert (before[0] == after[0]) == (before[1] == after[1])


def test_a_variable_that_the_script_reads_too_early_gets_a_warning(monkeypatch, caplog):
    script = "EARLY = os.environ.get('EARLY', 1)\ndef call(): return os.environ['LATE']"
    monkeypatch.setattr(node_setup, "script_texts", lambda: [script])
    node_setup.warn_of_early_reads("export EARLY=2 LATE=3")
    assert ("reads EARLY" in caplog.text, "LATE" in caplog.text) == (True, False)


def test_the_digest_follows_the_links_that_the_setup_names_but_not_those_that_it_inherits(tmp_path, monkeypatch):
    setup = f"ROOT={tmp_path}; OLD=$PATH; export PATH=$ROOT/current/bin:$PATH"
    (link := tmp_path / "current").symlink_to("v1")
    before = node_setup.digest_of_setup(setup)
    monkeypatch.setenv("PATH", str(link))
    assert node_setup.digest_of_setup(setup) == before
    link.unlink()
    link.symlink_to("v2")
    assert node_setup.digest_of_setup(setup) != before
