"""The warnings about a study reach the terminal, unless the script has configured Penstock's own logger."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("statement", "count"),
    [
        ("logging.basicConfig()", 1),
        ("logging.basicConfig(filename='run.log')", 1),
        ("logging.basicConfig(level='ERROR')", 1),
        ("logging.config.dictConfig({'version': 1})", 1),
        ("logging.getLogger('penstock').addHandler(logging.FileHandler('run.log'))", 0),
        ("logging.disable()", 0),
    ],
)
def test_a_general_logging_configuration_hides_no_warning(desk, statement, count):
    done = desk.python(f"""
        import logging.config, subprocess, penstock

        with penstock.Executor.local("study", max_workers=1) as executor:
            {statement}
            for _ in range(2):
                [*executor.options(gpus=99).map(subprocess.getoutput, ["true"])]
    """)
    assert [done.stderr.count(it) for it in ("the calls run anyway", "cannot see all inputs")] == [count] * 2
