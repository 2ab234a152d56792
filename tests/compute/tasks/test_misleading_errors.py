"""A task on a method, and the errors of calls that a task makes to Penstock."""

import pytest

import penstock


class Mailer:
    @penstock.task
    def send(self, to="everyone"):
        return to

    @penstock.task
    def double(number):
        return 2 * number

    @classmethod
    @penstock.task
    def name(cls):
        return cls.__name__


@pytest.mark.parametrize("arguments", [(), ("one customer",)])
def test_a_call_through_an_instance_that_would_shift_the_arguments_is_refused(arguments):
    with pytest.raises(penstock.InvalidArgument, match="outside the class"):
        Mailer().send(*arguments)


def test_other_uses_of_a_task_in_a_class_still_work():
    mailer = Mailer()
    assert Mailer.send(None, "x") == mailer.send(mailer, "x") == "x"
    assert (mailer.double(2), mailer.name(), mailer.send.queue) == (4, "Mailer", "send")
    assert isinstance(vars(Mailer)["send"], type(Mailer.double))


@pytest.mark.slow
@pytest.mark.long_except("plain")
@pytest.mark.parametrize("head", [")\ndef", ", concurrency=2)\nasync def"], ids=["plain", "async"])
def test_only_the_arguments_of_the_job_itself_are_called_wrong(desk, head):
    body = "run(n):\n    run.check({'inner': n})"
    desk.write("nested.py", f"import penstock\n@penstock.task(queue=QUEUE{head} {body}")
    desk.pool("--ranks=1", "--tasks=nested")
    desk.client.submit_many(desk.queue, [{"n": 1}, {"outer": 1}]).outcomes(60)
    reasons = {min(it.arguments): it.all_headers["penstock-reason"] for it in desk.client.peek(f"{desk.queue}.dead")}
    assert reasons["n"].startswith("InvalidArgument: run has no argument 'inner'")
    assert reasons["outer"] == "the job's arguments are wrong"
