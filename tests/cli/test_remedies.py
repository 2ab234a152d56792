"""Natural mistakes get the remedy, and failed commands name their input."""

import pytest

pytestmark = pytest.mark.slow


def test_mistakes_in_python_get_the_remedy(desk):
    desk.python("""
        import penstock, pytest

        square, client = penstock.task(queue=QUEUE, name="square")(lambda x: x * x), penstock.connect()
        for kind, remedy, mistake in [
            (TypeError, "penstock.connect(", lambda: penstock.Client("host:5555")),
            (AttributeError, "job.result()", lambda: square.enqueue(3).get()),
            (AttributeError, "jobs.results()", lambda: square.submit_many(client, [{"x": 3}]).get()),
            (TypeError, "square.submit(client, x=3)", lambda: client.submit(square, x=3)),
            (TypeError, "'args'", lambda: client.call(square)),
            (penstock.InvalidArgument, "square.options(delay=...)", lambda: square.enqueue(3, delay="1m")),
        ]:
            assert remedy in str(pytest.raises(kind, mistake).value)
    """)


@pytest.mark.long
def test_the_other_form_of_wait_gets_the_remedy(desk):
    assert "--wait 1m" in desk.penstock("job", "result", "a/0", "--wait", code=2).stderr
    assert "--wait --timeout 5s" in desk.penstock("job", "submit", "a", "{}", "--wait", "5s", code=2).stderr
    assert "--wait --timeout 5s" in desk.penstock("job", "submit", "a", "--wait", "5s", code=2).stderr
    assert "--wait --timeout 5s" in desk.penstock("job", "run", "--wait", "5s", "--", "true", code=2).stderr


@pytest.mark.parametrize("destination", ["me", ""])
def test_a_notice_of_a_local_run_is_refused_with_its_cause(desk, destination):
    done = desk.penstock("job", "run", "--local", "--notify", destination, "--", "true", code=2)
    assert "--notify needs a broker" in done.stderr


@pytest.mark.long_except("log_level = 'info'")
@pytest.mark.parametrize("settings", ["log_level = 'info'", "[node]\nlog_levl = 'info'", "[node]\nunknown = 1"])
def test_an_error_in_a_file_names_the_setting_and_not_the_option(desk, settings):
    desk.write("wrong.toml", settings)
    errors = desk.penstock("up", "--config", "wrong.toml", code=2).stderr
    assert "log_level" in errors
    assert "--log-level" not in errors


@pytest.mark.long
def test_the_output_ends_with_the_failed_commands(desk):
    desk.write("north", "END")
    desk.write("far south", "cut")
    done = desk.penstock("job", "run", "--local", "--", "grep", "-q", "END", "{}", ":::", "far south", "north", code=1)
    assert done.stderr.endswith("1 of 2 commands failed:\ngrep -q END 'far south'\n")
