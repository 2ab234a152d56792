"""A wrong guess gets the right name, an error lists all options, and the errors agree with the manual."""

import asyncio
import copy
import inspect
import pickle
import re
import shlex
import subprocess
import sys
import typing
from contextlib import suppress
from unittest import mock

import pytest
from kit.project import ROOT

import penstock
from penstock.cli.main import run
from penstock.client.jobs.schedules import Schedules
from penstock.client.types.guesses import Guess
from penstock.protocol.option_hints import ATTRIBUTES
from penstock.testing import Broker

InvalidArgument = penstock.InvalidArgument


def plain(x=0):
    return x


@penstock.task(queue="guessed")
def square(x: int = 0) -> int:
    return x * x


@pytest.fixture(scope="module")
def names():
    """The names that the guesses use."""
    with Broker() as broker, broker.connect() as client:
        client.create_queue("mail")
        producer = client.producer("mail")
        producer.send(b"1").wait()
        consumer = client.consumer("mail")
        with penstock.Executor(client) as executor:
            yield {
                "penstock": penstock, "client": client, "producer": producer, "consumer": consumer, "plain": plain,
                "message": consumer.receive(), "executor": executor, "square": square, "job": square.submit(client),
                "jobs": square.submit_many(client, [{}]), "Executor": penstock.Executor, "task": penstock.task,
                "broker": broker,
            }  # fmt: skip


def read_error(code, names, error_type=(AttributeError, TypeError, InvalidArgument)):
    with pytest.raises(error_type) as caught:
        eval(code, dict(names))
    return str(caught.value)


def read_advice(code, names):
    """Return an error without its list of all options, which would name the right one by chance."""
    return read_error(code, names).partition("the options are")[0]


def read_usage_error(line, capsys):
    assert run(shlex.split(line)) == 2
    return capsys.readouterr().err


PYTHON_GUESSES = [
    ("task(timeout=60)(plain)", InvalidArgument, "use time_limit instead"),
    ("task(max_batch_size=32)(plain)", InvalidArgument, "use batch instead"),
    ("task(nprocs=4)(plain)", InvalidArgument, "use ranks instead"),
    ("task(cron='@daily')(plain)", InvalidArgument, "client.schedules.add("),
    ("task(bind=True)(plain)", InvalidArgument, "current_job()"),
    ("task(autoretry_for=(OSError,))(plain)", InvalidArgument, "use retry_on instead"),
    ("task(rate_limit='3/m')(plain)", InvalidArgument, "use rate instead"),
    ("task(num_gpus=1)(plain)", InvalidArgument, "use gpus instead"),
    ("task(countdown=1)(plain)", InvalidArgument, "task.options(delay=...)"),
    ("client.map(plain, [], n_jobs=2)", InvalidArgument, "--ranks N"),
    ("task(time_limt=1)(plain)", InvalidArgument, "you may mean time_limit"),
    ("Executor.local(n_jobs=2)", InvalidArgument, "use max_workers instead"),
    ("Executor.cluster('study', n_workers=2)", InvalidArgument, "use node_ranks instead"),
    ("Executor.cluster('study', walltime='1h')", InvalidArgument, "use time instead"),
    ("Executor.cluster('study', mem='1GiB')", InvalidArgument, "use node_memory instead"),
    ("Executor(n_jobs=2)", InvalidArgument, "Executor.local(max_workers=N)"),
    ("Executor('dir')", InvalidArgument, "Executor.local('dir')"),
    ("executor.options(retries=3)", InvalidArgument, "use max_failures instead"),
    ("executor.map(plain, [1], return_exceptions=True)", TypeError, "future.exception()"),
    ("executor.map(plain, [1], retries=3)", TypeError, "executor.options(max_failures=N)"),
    ("executor.map(plain, [1], priority=3)", TypeError, "executor.options(priority=...)"),
    ("executor.map(plain, [1], batch_size=3)", TypeError, "use chunksize instead"),
    ("executor.to_pandas", AttributeError, "penstock.results(DIRECTORY)"),
    ("executor.gather", AttributeError, "future.result()"),
    ("client.submit(square, {}, retries=3)", InvalidArgument, "use max_failures instead"),
    ("square.submit(client, retries=3)", InvalidArgument, "use max_failures instead"),
    ("square.options(depends_on=job)", InvalidArgument, "use after instead"),
    ("square.remote", AttributeError, "square.enqueue("),
    ("client.results", AttributeError, "penstock.results("),
    ("client.schedule", AttributeError, "client.schedules.add("),
    ("client.schedules.create", AttributeError, "client.schedules.add("),
    ("client.schedules.add('a', square, interval=5)", InvalidArgument, "use every instead"),
    ("client.queue_declare", AttributeError, "client.create_queue("),
    ("client.create_queue('a', durable=True)", InvalidArgument, "leave it out"),
    ("client.consumer('mail', type=dict)", TypeError, "message.json(CLASS)"),
    ("client.consumer('mail', group_id='a')", TypeError, "use group instead"),
    ("penstock.handler('mail', max_failures=3)", TypeError, "set it on the queue"),
    ("client.producer('mail', acks='all')", TypeError, "producer.flush()"),
    ("producer.send(b'', expiration=5)", InvalidArgument, "use ttl instead"),
    ("consumer.poll", AttributeError, "consumer.receive("),
    ("message.value", AttributeError, "message.json()"),
    ("message.nack(requeue=False)", TypeError, "reject()"),
    ("job.revoke", AttributeError, "job.cancel()"),
    ("jobs.get", AttributeError, "jobs.results()"),
    ("penstock.subscriber", AttributeError, "@penstock.handler("),
    ("penstock.handler(queue='mail')", TypeError, "give the name first"),
    ("penstock.handler('mail', workers=3)", TypeError, "use concurrency instead"),
    ("penstock.connect(bootstrap_servers='a')", TypeError, "use endpoint instead"),
]
COMMAND_GUESSES = [
    ("job run --retries 3 -- true", "use --max-failures instead"),
    ("job run --joblog log -- true", "penstock job result ID --csv FILE"),
    ("job run --progress -- true", "--wait shows the progress"),
    ("job run --tag -- true", "each command and its output"),
    ("job run -j 8 -- true", "add --local"),
    ("job run --workers 3 -- true", "--local -j N"),
    ("job run --ntasks 3 -- true", "mpiexec -n N"),
    ("job run --cpus-per-task 3 -- true", "use --cores instead"),
    ("job run --mem 1G -- true", "use --memory instead"),
    ("job run --dependency a/1 -- true", "use --after instead"),
    ("job run --ranks 2 --dry-run -- true", "mpiexec -n N"),
    ("job run --timeout 60 --local --dry-run -- true", "use --time-limit"),
    ("job run --time_limit 1 -- true", "use --time-limit instead"),
    ("job submit work --eta 08:00", "use --at instead"),
    ("up -n 4", "use --ranks instead"),
    ("up --web-port 80", "penstock web --listen"),
    ("web --no-auth", "--key-file"),
    ("cluster init", "penstock up --host NAME"),
    ("cluster create", "penstock up --host NAME"),
    ("schedule add a --every 1m -- echo hi", """--task penstock.command --args '{"command": ["echo", "hi"]}'"""),
    ("schedule add a --queue b --every 1m -- ls -l", """--args '{"command": ["ls", "-l"]}'"""),
    ("schedule add a --command ls", "--task penstock.command"),
    ("job list -q a", "give QUEUE as an argument"),
    ("job list --schedule a", "penstock schedule results NAME"),
    ("schedule history a", "penstock schedule results NAME"),
    ("job result a/1 --data", "use --csv instead"),
    ("study export a", "penstock study results DIRECTORY --csv FILE"),
    ("deploy", "penstock pool restart"),
]


@pytest.mark.parametrize(("code", "error_type", "advice"), PYTHON_GUESSES)
def test_a_guess_in_python_gets_the_right_name(names, code, error_type, advice):
    assert advice in read_error(code, names, error_type).partition("the options are")[0]


@pytest.mark.parametrize(("line", "advice"), COMMAND_GUESSES)
def test_a_guess_on_the_command_line_gets_the_right_name(capsys, line, advice):
    assert advice in read_usage_error(line, capsys)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("job run --timeout 60 --dry-run -- true", None),
        ("job run --timeout 60 --wait --dry-run -- true", None),
        ("job run --timeout 60 --time-limit 60 --dry-run -- true", None),
        ("schedule add a --queue mail --every 1d --replace -- ./backup.sh", '{"command": ["./backup.sh"]}'),
        ("schedule add a --queue mail --every 1d --replace text", None),
    ],
)
def test_a_guess_that_is_accepted_only_warns(names, capsys, line, advice):
    assert run(["--endpoint", names["broker"].endpoints[0], *shlex.split(line)]) == 0
    errors = capsys.readouterr().err
    assert advice in errors if advice else "warning" not in errors


@pytest.mark.parametrize(
    ("text", "is_refused"),
    [
        ("{date}", True),
        ("in/{{ ds }}.csv", True),
        ("{date:%Y}", True),
        ("tar -cf '{year}-{month}.tar' ${HOME}", True),
        ("${date}", False),
        ("{date: .created, total: .sum}", False),
        ("Dear {name}", False),
        ("{time} {level}", False),
        ('print(f"It is {today}")', False),
        ('print("{today}".format(today=1))', False),
    ],
)
def test_a_time_placeholder_in_a_schedule_is_refused(names, text, is_refused):
    schedules = names["client"].schedules
    if is_refused:
        with pytest.raises(InvalidArgument, match=r"current_job\(\)\.due"):
            schedules.add("refused", "new", {"day": text}, every="1d", create=True)
        assert "refused" not in [schedule.name for schedule in schedules.list()]
        assert "new" not in [queue.name for queue in names["client"].list_queues()]
    else:
        schedules.add("report", "mail", {"day": text}, every="1d", replace=True)
        assert text.encode() in schedules.get("report").body


def test_a_schedule_keeps_a_placeholder_that_is_literal_or_already_stored(names, capsys):
    line = """schedule add dated --queue mail --every 1d --replace --args '{"days": ["{date}"], "log": "{level}"}'"""
    words = ["--endpoint", names["broker"].endpoints[0], *shlex.split(line)]
    assert run(words) == 2
    assert "if --literal is '{date}'" in capsys.readouterr().err
    assert run([*words, "--literal", "{date}"]) == 0

    schedules = names["client"].schedules
    schedules.add("dated", "mail", {"days": ["{date}"]}, every="2d", replace=True)
    with pytest.raises(InvalidArgument, match=r"would get \{hour\}"):
        schedules.add("dated", "mail", {"days": ["{date}/{hour}"]}, every="2d", replace=True)
    schedules.add("dated", "mail", {"days": ["{date}/{hour}"]}, every="2d", replace=True, literal="{date}/{hour}")
    assert b"{date}/{hour}" in schedules.get("dated").body


def test_a_body_that_starts_with_a_dash_is_not_taken_for_a_command(capsys):
    error = read_usage_error("schedule add a --queue b --every 1m --priority x -- -5", capsys)
    assert "--priority" in error
    assert "to run a command" not in error


@pytest.mark.long
@pytest.mark.slow
def test_an_option_among_the_arguments_of_a_call_gets_a_warning():
    script = """if True:
        import inspect, penstock
        with penstock.Executor.local(max_workers=1) as executor:
            assert executor.submit(lambda timeout: timeout, timeout=3).result() == 3
            assert type(executor.submit(lambda: 1, retries=3).exception()) is TypeError
            right, wrong = (lambda priority: 1), (lambda: 1)
            assert executor.submit(right, priority=3).result() == 1
            assert type(executor.submit(wrong, priority=3).exception()) is TypeError
            wrapper = lambda **keywords: 1
            wrapper.__signature__ = inspect.signature(wrong)
            assert executor.submit(wrapper, cache=True).result() == 1
    """
    done = subprocess.run([sys.executable, "-P", "-c", script], capture_output=True, text=True, timeout=60, check=True)
    assert "use max_failures instead" in done.stderr
    assert "timeout" not in done.stderr
    assert "pass priority there" in done.stderr
    assert "cache" not in done.stderr


# Each call that lists its options, the functions whose options it accepts, and those of them that it refuses.
OF_ONE_JOB = "id if_exists once"
LISTING_CALLS = [
    ("task({})(plain)", [penstock.task], "function"),
    ("square.options({})", [type(square).options], ""),
    ("penstock.handler('a', {})", [penstock.handler], ""),
    ("penstock.connect({})", [penstock.connect], ""),
    ("penstock.set_default_client({})", [penstock.connect], ""),
    ("client.submit(square, dict(), {})", [penstock.Client.submit], ""),
    ("client.submit_many(square, [], {})", [penstock.Client.submit_many], ""),
    ("client.submit_command(['true'], {})", [penstock.Client.submit_command], ""),
    ("client.submit_commands([], {})", [penstock.Client.submit_commands], ""),
    ("client.call(square, dict(), {})", [penstock.Client.call], "if_exists once"),
    ("client.map(plain, [], {})", [penstock.Client.map], ""),
    ("client.create_queue('a', {})", [penstock.Client.create_queue], ""),
    ("client.create_topic('a', {})", [penstock.Client.create_topic], ""),
    ("client.create_table('a', {})", [penstock.Client.create_table], ""),
    ("client.configure('a', {})", [penstock.Client.configure], ""),
    ("client.consumer('a', {})", [penstock.Client.consumer], ""),
    ("client.producer('a', {})", [penstock.Client.producer], ""),
    ("client.transaction().send('mail', 1, {})", [penstock.Transaction.send], "if_exists once"),
    ("client.schedules.add('a', square, {})", [Schedules.add], ""),
    ("producer.send(b'', {})", [penstock.Producer.send], ""),
    ("producer.send_json(1, {})", [penstock.Producer.send_json], ""),
    ("producer.send_many([b''], {})", [penstock.Producer.send_many], ""),
    ("producer.send_all([b''], {})", [penstock.Producer.send_all], "id"),
    ("Executor({})", [penstock.Executor.__init__], OF_ONE_JOB),
    ("Executor.local({})", [penstock.Executor.local, penstock.Executor.__init__], f"{OF_ONE_JOB} endpoint queue"),
    (
        "Executor.cluster('study', {})",
        [penstock.Executor.cluster, penstock.Executor.local, penstock.Executor.__init__],
        f"{OF_ONE_JOB} endpoint queue max_workers",
    ),
    ("executor.options({})", [penstock.Executor.options], OF_ONE_JOB),
    ("executor.map(plain, [], {})", [penstock.Executor.map], ""),
    ("executor.starmap(plain, [], {})", [penstock.Executor.starmap], ""),
]


def list_declared_options(function):
    options = set()
    for parameter in inspect.signature(function).parameters.values():
        if parameter.default is not parameter.empty:
            options.add(parameter.name)
        elif parameter.kind is parameter.VAR_KEYWORD:
            options.update(key for keys in typing.get_args(parameter.annotation) for key in keys.__optional_keys__)
    return options


@pytest.mark.parametrize(("code", "functions", "refused"), LISTING_CALLS)
def test_an_error_lists_exactly_the_options_that_the_call_accepts(names, code, functions, refused):
    listing = re.search(r"the options are ([\w, ]+)", read_error(code.format("zzz=1"), names))[1]
    declared = set().union(*map(list_declared_options, functions))
    assert set(listing.split(", ")) == declared - set(refused.split())


def test_every_public_method_that_takes_options_is_checked():
    checked = {function for _, functions, _ in LISTING_CALLS for function in functions}
    for owner in (penstock.Client, penstock.Producer, penstock.Executor, penstock.Transaction, Schedules, type(square)):
        for name, method in inspect.getmembers(owner, inspect.isfunction):
            if not name.startswith("_") and "**options: Unpack[" in str(inspect.signature(method)):
                assert method in checked


def test_the_asyncio_client_gives_the_same_hints(names):
    async def guess():
        async with penstock.connect_async(names["broker"].endpoints) as client:
            with pytest.raises(TypeError, match=r"message\.json"):
                await client.consumer("mail", type=dict)
            with pytest.raises(InvalidArgument, match="use max_failures instead"):
                await client.submit(square, {}, retries=3)
            with pytest.raises(AttributeError, match=r"schedules\.add"):
                _ = client.schedule

    asyncio.run(guess())


def read_rows(page, first_heading):
    """Return the cells of each row of a table in the manual."""
    table = re.search(rf"^\| {first_heading} \|.*\n.*\n((?:\|.*\n)+)", (ROOT / page).read_text(), re.MULTILINE)[1]
    return [line.strip("| ").split(" | ") for line in table.splitlines()]


def find_code(cell):
    return re.findall(r"`([^`]+)`", cell)


def list_translations():
    """Yield each name of another tool in the page for switchers, with the words of which its hint needs one."""
    rows = [(row[0], " ".join(row[1:])) for row in read_rows("docs/start/switching.md", "Penstock")]
    rows += [(row[1], row[0]) for row in read_rows("docs/start/switching.md", "RabbitMQ")]
    for ours, theirs in rows:
        words = [code.removesuffix("()") for code in find_code(ours)] or [re.sub(r"\]\(.*", "", ours).split()[-1]]
        for name in find_code(theirs):
            # Penstock has these names too, or they are the names of states, which nobody calls.
            if name not in (*words, "FAILURE", "error"):
                yield name, words


@pytest.mark.parametrize(("name", "words"), list(list_translations()))
def test_a_name_in_the_page_for_switchers_gets_its_translation(names, capsys, name, words):
    identifier = name.partition("(")[0].replace("basic.", "basic_").rpartition(".")[2].lstrip("-")
    answers = [read_usage_error(f"up --{identifier}", capsys)]
    for code in ("square.options({}=1)", "penstock.{}", "client.{}", "square.{}", "job.{}"):
        with suppress(pytest.fail.Exception):  # Penstock has the name in this place.
            answers.append(read_advice(code.format(identifier), names))
    hints = [re.split(r"hint: |: write |' \(", answer, maxsplit=1)[1:] for answer in answers]
    assert any(word in hint for word in words for (hint,) in filter(None, hints)), answers


@pytest.mark.parametrize("row", read_rows("examples/recipes.md", "GNU parallel"), ids=lambda row: row[0])
def test_an_option_of_gnu_parallel_gets_the_translation_of_the_manual(names, capsys, row):
    option_lists = [code for code in find_code(row[0]) if code.startswith("-")]
    expected = re.findall(r"--[a-z-]+", " ".join(find_code(row[1]))) or find_code(row[1])
    for options in option_lists:
        # The last option decides, except for --header, which Penstock has too.
        guess = re.split(r" (?=-)", options.removesuffix(" --header :"))[-1]
        if guess.startswith("--timeout"):  # With a broker, this is an ordinary use of Penstock's own option.
            guess += " --local"
        run(["--endpoint", names["broker"].endpoints[0], "job", "run", *shlex.split(guess), "--dry-run", "--", "true"])
        answer = capsys.readouterr().err
        assert "Did you mean" not in answer
        assert any(word in answer for word in expected), answer


@pytest.mark.parametrize("owner", ATTRIBUTES)
def test_every_attribute_of_the_table_is_missing_and_gets_its_advice(names, owner):
    code = {"Schedules": "client.schedules", "Task": "square", "JobArray": "jobs"}.get(owner, owner.lower())
    for guesses, advice in ATTRIBUTES[owner].items():
        for name in guesses.split():
            assert advice.replace("TASK", "square") in read_error(f"{code}.{name}", names, AttributeError)


def test_the_classes_on_hot_paths_have_no_hook_for_attributes():
    for cls in (penstock.Message, penstock.Producer, penstock.Consumer):
        assert not hasattr(cls, "__getattr__")
    assert type(inspect.getattr_static(penstock.Message, "value")) is Guess


@pytest.mark.slow
def test_hints_change_nothing_for_code_that_inspects_objects(names):
    assert not hasattr(names["client"], "results")
    assert not hasattr(mock.create_autospec(penstock.Client, instance=True), "results")
    assert copy.copy(names["job"]).id == names["job"].id
    assert pickle.loads(pickle.dumps(penstock.connect)) is penstock.connect
    with pytest.raises(TypeError):
        mock.create_autospec(penstock.Client, instance=True).consumer("mail", type=dict)


@pytest.mark.parametrize("owner", ["Message", "Producer", "Consumer"])
def test_strict_mocks_and_completion_know_no_guesses(names, owner):
    guesses = " ".join(ATTRIBUTES[owner]).split()
    for spec in (getattr(penstock, owner), getattr(penstock, f"Async{owner}"), names[owner.lower()]):
        assert not {*guesses} & {*dir(spec)}
        assert not any(hasattr(mock.Mock(spec=spec), name) for name in guesses)
    assert not hasattr(mock.create_autospec(getattr(penstock, owner), instance=True), guesses[0])


def test_a_subclass_may_have_a_guessed_name_and_a_protocol():
    class Committing(typing.Protocol):
        def commit(self): ...

    class Reader(penstock.Consumer, Committing):
        def commit(self): ...

    assert "commit" in dir(Reader)


@pytest.mark.parametrize("base", [penstock.Client, penstock.Executor])
def test_the_attributes_of_a_mixin_come_before_the_hints(base):
    lookups = []

    class Settings:
        def __getattr__(self, name):
            if name in ("region", "results"):
                return "eu"
            raise AttributeError(name)

    class Mixed(base, Settings):
        @property
        def broken(self):
            lookups.append(self)
            return self.misspelt

    mixed = Mixed.__new__(Mixed)
    assert (mixed.region, mixed.results) == ("eu", "eu")
    assert (hasattr(mixed, "broken"), len(lookups)) == (False, 1)
    with pytest.raises(AttributeError, match="write"):
        _ = mixed.gather


@pytest.mark.parametrize("task", [square, square.options(priority=1)])
@pytest.mark.parametrize(
    "code",
    [
        "client.submit(task, {}, reuse=False)",
        "client.submit_many(task, [{}], reuse=False)",
        "client.map(task, [1], reuse=False)",
        "client.schedules.add('reusing', task, {}, every='1d', replace=True, reuse=False)",
        "client.transaction().send(task, {}, reuse=False)",
    ],
)
def test_the_early_checks_accept_the_options_of_tasks(names, task, code):
    eval(code, {**names, "task": task})


def test_a_call_accepts_reuse_only_for_a_task(names):
    with pytest.raises(penstock.Timeout):
        names["client"].call(square, {}, reuse=False, timeout=0.01)
    assert "no option 'reuse'" in read_error("client.submit('mail', {}, reuse=True)", names)


def test_the_error_of_a_property_is_not_hidden():
    class Broken(penstock.Client):
        @property
        def results(self):
            return self.misspelt

    with pytest.raises(AttributeError, match="misspelt"):
        _ = Broken.__new__(Broken).results


@pytest.mark.long
@pytest.mark.slow
def test_a_correct_program_does_not_load_the_table():
    script = """if True:
        import sys, penstock
        from penstock.cli.main import run
        from penstock.testing import Broker
        with Broker() as broker, broker.connect() as client:
            client.create_queue("a", max_failures=2)
            penstock.on_enqueue(lambda job: None)
            penstock.task(name="a")(lambda x: x).options(priority=1).submit(client, 1)
            assert run(["--endpoint", broker.endpoints[0], "job", "run", "--", "true"]) == 0
        with penstock.Executor.local(max_workers=1) as executor:
            assert [*executor.map(penstock.task(name="b")(lambda x: x), [1], progress=True)] == [1]
            assert executor.submit(round, 1.5, ndigits=0).result() == 2
        assert "penstock.protocol.option_hints" not in sys.modules
    """
    subprocess.run([sys.executable, "-P", "-c", script], timeout=60, check=True)
