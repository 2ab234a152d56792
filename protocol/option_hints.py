"""The names that users of other tools try first, and what to write instead, for Python and the command line.

None of these names is an alias. Import this module only once a name has turned out to be wrong.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

MIN_SIMILARITY: Final = 0.8  # The minimum similarity, from 0 to 1, for taking an unknown option for a typo.


class Translation(NamedTuple):
    """What to write in place of some names of other tools.

    `guesses` has these names, separated by spaces. `option` is Penstock's name, and the row counts only for calls that
    accept it. `advice` follows that name, or stands alone. `calls` limits the row to some functions or commands.
    """

    guesses: str
    option: str = ""
    advice: str = ""
    calls: Collection[str] = ()


POOLS: Final = ("up", "pool start")
RUN: Final = ("job run",)
MAPS: Final = ("Executor.map", "Executor.starmap")
EXECUTORS: Final = ("Executor", "Executor.local", "Executor.cluster", "Executor.options")
SUBMITTERS: Final = ("Task.options", "Client.submit", "Client.submit_many", "Client.submit_commands", "Client.map")
CLUSTER: Final = ("Executor.cluster",)
CONSUMERS: Final = ("Client.consumer",)
READERS: Final = (*CONSUMERS, "handler")
PRODUCERS: Final = ("Client.producer",)
CREATORS: Final = ("Client.create_queue", "Client.create_topic", "queue create", "topic create")

WORKERS: Final = (
    "workers n_workers nworkers num_workers max_workers n_jobs jobs processes nprocs nproc procs concurrency max_procs"
)
RETRIES: Final = "retries max_retries retry num_retries tries max_tries attempts max_attempts max_deliveries requeue"
TIMEOUTS: Final = "timeout soft_time_limit job_timeout task_timeout timelimit walltime time max_runtime -t"
TIMES: Final = "cron crontab schedule every interval run_every periodic beat"

ADD_SCHEDULE: Final = 'client.schedules.add(NAME, task, {...}, cron="0 6 * * *")'
TABLES: Final = "penstock.results(DIRECTORY) for Executor.local(DIRECTORY)"
HANDLER: Final = '@penstock.handler("QUEUE"), or @penstock.handler("TOPIC", group="GROUP")'
CHAIN: Final = "second.enqueue(job), with the first job as an argument, or second.options(after=job) to only wait"
MPI_COMMAND: Final = "--cores N -- mpiexec -n N COMMAND"
NEW_CLUSTER: Final = (
    "to set up a cluster, run `penstock up --host NAME` on the first host, and `penstock up --join -` on the others. "
    "`penstock init DIR --nodes HOST1,HOST2,HOST3` writes configuration files instead"
)
SCHEDULE_RESULTS: Final = "`penstock schedule results NAME` has a row for each due time, with its job and its result"
JOB_TABLE: Final = "`penstock job result ID --csv FILE`"
RESUMED_TABLE: Final = "after --local --resume DIRECTORY, `penstock study results DIRECTORY`"

# The first row that fits counts. Options of the command line are spelt as in Python here, except for the short ones.
OPTIONS: Final = (
    # GNU parallel, xargs and Slurm.
    Translation(f"{WORKERS} -P", "", "use --local -j N, or start the pool with `penstock up --ranks N`", RUN),
    Translation("ranks ntasks np", "", f"a command starts its own ranks: {MPI_COMMAND}", RUN),
    Translation("-n -N -X max_args nodes", "",
                f"a job has one name of the list and one host; for MPI: {MPI_COMMAND}", RUN),
    Translation("pipe pipepart", "", "split the input into files first, and list them after :::", RUN),
    Translation("line_buffer lb ungroup -u", "", "`penstock job log ID --follow` shows the output as it comes", RUN),
    Translation("-p", "queue", calls=RUN),
    Translation("joblog results", "", f"a table of the jobs comes from {JOB_TABLE}, or {RESUMED_TABLE}", RUN),
    Translation("resume_failed", "", "use --local --resume DIRECTORY, which runs what has not succeeded", RUN),
    Translation("retry_failed", "", "use `penstock job retry ID`, or repeat a run that has --resume", RUN),
    Translation("progress bar eta", "",
                "--wait shows the progress on a terminal, and --local prints the outputs as they arrive", RUN),
    Translation("tag tagstring", "",
                f"a table has each command and its output: {JOB_TABLE}, or {RESUMED_TABLE}", RUN),
    Translation("keep_order -k", "wait", "which prints the outputs in the order of the jobs", RUN),
    Translation("colsep csv -C", "from", "which reads a table with a header, as in --from FILE", RUN),
    Translation("arg_file -a", "each_line", "as in --each-line FILE", RUN),
    Translation("replace -I", "", "write {} for each name, and give --each-line - or --local", RUN),
    Translation("sshlogin sshloginfile -S", "", "run `penstock pool start --allow-commands` on each host", RUN),
    Translation("wrap shell", "", "give a shell as the command: -- sh -c 'LINE'", RUN),
    Translation("output -o", "", "read it with `penstock job result ID --output`", RUN),
    Translation("halt halt_on_error fail_fast", "max_dead", "as in --max-dead 3"),
    Translation("workdir wd chdir -D", "cwd"),
    Translation("export", "env"),
    Translation("dryrun", "dry_run"),
    Translation("partition routing_key queue_name queues -Q -q", "queue"),
    # The nodes of Executor.cluster, whose other options are those of calls.
    Translation("walltime", "time", calls=CLUSTER),
    Translation("mem memory_limit", "node_memory", calls=CLUSTER),
    Translation("cpus_per_task ncpus", "cpus", calls=CLUSTER),
    Translation("gres", "node_gpus", calls=CLUSTER),
    Translation("job_extra_directives slurm_additional_parameters", "options", calls=CLUSTER),
    Translation("job_script_prologue", "setup", calls=CLUSTER),
    # Workers.
    Translation(f"{WORKERS} -n -j -c -w np nthreads", "ranks", calls=POOLS),
    Translation(WORKERS, "max_workers"),
    Translation(WORKERS, "node_ranks"),
    Translation(WORKERS, "", "write Executor.local(max_workers=N), or start the pool with --ranks N", EXECUTORS + MAPS),
    Translation(WORKERS, "", "start the pool with --ranks N", SUBMITTERS),
    Translation(f"{WORKERS} threads", "concurrency", calls=("handler",)),
    Translation("nprocs nproc np ntasks n_ranks num_ranks mpi", "ranks", "for a task that runs on MPI ranks"),
    Translation(WORKERS, "", "start the pool with --ranks N; concurrency=N runs N jobs in each process", ("task",)),
    Translation("maxtasksperchild max_calls", "max_tasks_per_child"),
    Translation("max_tasks_per_child maxtasksperchild", "jobs_per_process"),
    Translation("max_memory_per_child", "memory_per_process"),
    Translation("loglevel -l", "log_level"),
    # Jobs and messages.
    Translation(RETRIES, "max_failures", "which counts the first attempt too"),
    Translation(RETRIES, "", "write executor.options(max_failures=N).map(...), which counts the first attempt", MAPS),
    Translation(f"{RETRIES} max_failures", "", "set it on the queue: client.configure(QUEUE, max_failures=N)", READERS),
    Translation("autoretry_for retry_exceptions retry_for", "retry_on"),
    Translation("default_retry_delay retry_interval", "retry_delay"),
    Translation("backoff", "retry_backoff"),
    Translation("retry_backoff_max", "retry_delay_max"),
    Translation(TIMEOUTS, "time_limit"),
    Translation("countdown defer enqueue_in", "delay"),
    Translation("eta at run_at enqueue_at begin", "due"),
    Translation("eta due run_at enqueue_at begin", "at"),
    Translation("expires expiration message_ttl", "ttl"),
    Translation("depends_on dependency dependencies", "after"),
    Translation("task_id job_id message_id", "id"),
    Translation("batch_size max_batch_size max_batch batched flush_every", "batch"),
    Translation("batch_size chunk_size", "chunksize"),
    Translation("rate_limit", "rate"),
    Translation("num_cpus cpus ncpus cpu cpus_per_task threads threads_per_worker -c", "cores"),
    Translation("num_gpus ngpus gpu gres", "gpus"),
    Translation("mem memory_limit", "memory"),
    Translation("resources", "cores", "or gpus or memory"),
    Translation("cache pure memoize", "reuse"),
    Translation("countdown delay", "", "give it for each job: task.options(delay=...).enqueue(...)", ("task",)),
    Translation("eta due", "", "give it for each job: task.options(due=...).enqueue(...)", ("task",)),
    Translation("expires ttl", "", "give it for each job: task.options(ttl=...).enqueue(...)", ("task",)),
    Translation("depends_on after", "", "give it for each job: task.options(after=job).enqueue(...)", ("task",)),
    Translation("ignore_result result_expires result_ttl", "", "the queue's result_ttl says how long results are kept"),
    Translation("queue", "", "give the queue to the task: @penstock.task(queue=...)", ("Task.options",)),
    Translation("shell", "", 'give a shell as the command: ["sh", "-c", LINE]', ("Client.submit_command",)),
    Translation("bind", "", "call penstock.current_job() in the task", ("task",)),
    Translation("acks_late", "", "leave it out, because a job always runs again if its pool dies", ("task",)),
    Translation("crontab schedule", "cron"),
    Translation("interval run_every", "every"),
    Translation("timezone", "tz"),
    Translation("kwargs", "args"),
    Translation(TIMES, "", "use `penstock schedule add NAME --queue QUEUE --cron LINE`", (*RUN, "job submit")),
    Translation(TIMES, "", f"add a schedule: {ADD_SCHEDULE}", ("task", "Task.options", "Client.submit")),
    # Executors.
    Translation("return_exceptions", "", "submit each call, and read future.exception() from the futures", MAPS),
    *(
        Translation(name, "", f"write executor.options({name}=...).map(...)", MAPS)
        for name in ("priority", "max_failures", "time_limit", "cores", "gpus", "memory", "ranks")
    ),
    Translation("verbose progress_bar tqdm", "progress"),
    Translation("verbose progress", "", "write executor.map(..., progress=True)", EXECUTORS),
    Translation("return_exceptions", "", "use client.submit_many(...).outcomes()", ("Client.map",)),
    Translation("chunksize batch_size", "", "write executor.map(..., chunksize=N)", (*EXECUTORS, "Client.map")),
    Translation("backend prefer", "", "leave it out, because calls always run in worker processes", EXECUTORS),
    Translation("return_as ordered", "unordered"),
    Translation("pre_dispatch", "buffersize"),
    Translation("cache_dir cachedir location", "directory"),
    # Producers and consumers.
    Translation("type schema model value_deserializer", "", "read each message with message.json(CLASS)", CONSUMERS),
    Translation("type schema model", "", "annotate the first parameter of the function", ("handler",)),
    Translation("queue topic source", "", 'give the name first, as in @penstock.handler("orders")', ("handler",)),
    Translation("topic topics", "queue", "which can also name a topic"),
    Translation("topic topics", "", "give the name of the topic as the first argument", CONSUMERS + PRODUCERS),
    Translation("topic queue routing_key", "", "name the destination in client.producer(NAME)", ("Producer.send",)),
    Translation("group_id consumer_group", "group"),
    Translation("auto_offset_reset offset", "start", calls=CONSUMERS),
    Translation("output publish_to reply_to to sink", "send_to"),
    Translation("prefetch_count qos", "max_leased"),
    Translation("prefetch_count qos", "", "the queue's max_leased is a limit, and prefetch only reads ahead", READERS),
    Translation("auto_ack no_ack enable_auto_commit", "", "consumer.run(handler) acks each message", CONSUMERS),
    Translation("visibility_timeout ack_wait", "lease"),
    Translation("value_serializer serializer", "", "write producer.send_json(value)", PRODUCERS),
    Translation("acks confirm", "", "write producer.send(...).wait(), or producer.flush()", PRODUCERS),
    Translation("linger_ms", "linger"),
    Translation("requeue", "", "nack() and release() return a message to its queue, and reject() does not",
                ("Message.nack", "Message.reject")),
    Translation("durable persistent delivery_mode quorum", "", "leave it out, because every message is stored on disk"),
    Translation("dead_letter_exchange dead_letter_queue dlq", "", "dead letters go to the queue NAME.dead"),
    Translation("exchange", "", "there are no exchanges: use a topic with one group for each reader"),
    Translation("partitions num_partitions", "", "there are no partitions: the readers of a group share the messages",
                CREATORS),
    # Servers and the output of commands.
    Translation("web_port web_listen http_port ui_port dashboard_address", "",
                "add --no-web, and run `penstock web --listen 127.0.0.1:PORT` beside it", ("up",)),
    Translation("no_auth no_login insecure auth", "",
                "access always needs a key or a login. Without users, programs send the key of the printed link as "
                "`Authorization: Bearer KEY`, and --key-file FILE keeps that key across restarts", ("web",)),
    Translation("schedule", "", SCHEDULE_RESULTS, ("job list", "job result")),
    Translation("data table pandas dataframe export", "csv", "which saves a table of the arguments and results"),
    Translation("-y -f force assume_yes", "yes"),
    Translation("-o output format", "json"),
    Translation("-A app module", "tasks"),
    Translation("-p port host bind", "listen"),
    Translation("-s server broker broker_url url host port address bootstrap_servers", "endpoint"),
    Translation("username", "user"),
    Translation("-f tail watch", "follow"),
    Translation("-n count max tail", "limit"),
    Translation("-u", "submitter"),
    Translation("-t state states filter", "status"),
)  # fmt: skip

# For the package and some classes, the attributes that are missing there, and what to write instead.
ATTRIBUTES: Final = {
    "penstock": {
        "subscriber subscribe consumer listener on_message agent": HANDLER,
        "remote shared_task delayed actor job": "@penstock.task, and then task.enqueue(...)",
        "Celery Redis BlockingConnection Connection init": "client = penstock.connect()",
        "Queue": "client = penstock.connect(), and then client.create_queue(name)",
        "KafkaProducer KafkaConsumer": "penstock.connect().producer(name), or .consumer(name)",
        "Parallel Pool ProcessPoolExecutor LocalCluster": "penstock.Executor.local(max_workers=N).map(function, items)",
        "MPIPoolExecutor": "penstock.Executor()",
        "SLURMCluster PBSCluster": "penstock.Executor.cluster(DIRECTORY)",
        "Memory cache": "@penstock.task(reuse=True), or penstock.Executor.local(DIRECTORY)",
        "group map enqueue_many": "task.submit_many(client, [{...}, ...]), or executor.map(function, items)",
        "chain chord": CHAIN,
        "graph_manipulation bind": "task.options(after=job).enqueue(...)",
        "AsyncResult": "client.job(ID)",
        "get": "job.result()",
        "as_completed wait": "client.as_completed(jobs), or concurrent.futures.as_completed(futures)",
        "Retry": "@penstock.task(max_failures=N), which counts the first attempt too",
        "FailedJobRegistry": 'client.jobs(QUEUE, status="dead")',
        "schedule crontab cron periodic_task beat": ADD_SCHEDULE,
        "get_current_job current_task": "penstock.current_job()",
    },
    "Client": {
        "publish basic_publish produce send": "client.producer(name).send(body)",
        "subscribe basic_consume consume": "client.consumer(queue) or client.consumer(topic, group=...)",
        "queue_declare declare_queue": "client.create_queue(name, exist_ok=True)",
        "exchange_declare queue_bind stream": "client.create_topic(name), with one group for each reader",
        "channel": "client.producer(name) or client.consumer(name)",
        "basic_qos": "client.configure(queue, max_leased=N), which limits all consumers together",
        "basic_ack": "message.ack()",
        "basic_nack": "message.nack(), which counts a failure, or message.release()",
        "basic_reject": "message.reject()",
        "confirm_delivery": "producer.send(...).wait(), or producer.flush()",
        "schedule add_schedule create_schedule add_periodic_task cron": ADD_SCHEDULE,
        "list_schedules": "client.schedules.list()",
        "results to_pandas": f"client.job_array(ID).to_pandas(), penstock.results(schedule=NAME), or {TABLES}",
        "result get_result AsyncResult fetch_job get_job": "client.job(ID).result()",
        "gather": "jobs.results() for a job array, or [job.result() for job in jobs]",
        "list_jobs": "client.jobs(QUEUE)",
        "enqueue send_task": "client.submit(task, {...}), or task.enqueue(...)",
        "enqueue_many": "client.submit_many(task, [{...}, ...])",
        "enqueue_in": 'client.submit(task, {...}, delay="10m")',
        "enqueue_at": "client.submit(task, {...}, due=TIME)",
        "task": "@penstock.task",
    },
    "Schedules": {
        "create new register": ADD_SCHEDULE,
        "delete cancel": "client.schedules.remove(NAME)",
        "update": "client.schedules.add(..., replace=True)",
        "trigger": "client.schedules.run(NAME)",
        "results history": "penstock.results(schedule=NAME)",
    },
    "Executor": {
        "to_pandas to_dataframe results": TABLES,
        "gather": "[future.result() for future in futures]",
        "scatter": "the value itself as an argument, because a large value that calls share is stored only once",
        "imap": "executor.map(function, items)",
        "imap_unordered": "executor.map(function, items, unordered=True)",
        "apply_async apply": "executor.submit(function, ...)",
        "close join": "executor.shutdown()",
    },
    "Task": {
        "map starmap chunks": "TASK.submit_many(client, [{...}, ...]).results(), with a dictionary for each job",
        "delay remote send defer": "TASK.enqueue(...), or TASK.submit(client, ...)",
        "apply_async enqueue_in": "TASK.options(delay=...).enqueue(...), or TASK.submit(client, ...)",
        "enqueue_at": "TASK.options(due=...).enqueue(...)",
        "s signature": CHAIN,
        "si": "TASK.options(after=job).enqueue(...)",
        "retry": "`raise penstock.RetryLater(...)`, or give the task max_failures",
        "request": "penstock.current_job()",
        "schedule": ADD_SCHEDULE,
    },
    "Job": {
        "get join return_value": "job.result()",
        "state get_status ready done successful failed": "job.status()",
        "revoke": "job.cancel()",
        "requeue": "job.retry()",
        "dependency": CHAIN,
    },
    "JobArray": {
        "get join result": "jobs.results()",
        "revoke": "jobs.cancel()",
        "to_dataframe to_csv": "jobs.to_pandas()",
    },
    "Message": {
        "value data payload": "message.json(), or message.body for the bytes",
        "nak": "message.nack()",
        "topic": "message.queue",
        "redelivered": "message.attempt > 1",
    },
    "Producer": {"publish produce": "producer.send(body) or producer.send_json(value)"},
    "Consumer": {
        "subscribe": "consumer.run(handler)",
        "nak": "message.nack()",
        "poll": "consumer.receive(timeout=...)",
        "commit": "message.ack()",
    },
}

# For each command group, the subcommands that are missing there. The top level is "".
COMMANDS: Final = {
    "": {"deploy reload": "copy the new code to the hosts of the pools, and run `penstock pool restart`"},
    "pool": {"deploy reload": "copy the new code to the hosts of the pools, and run `penstock pool restart`"},
    "cluster": {"init setup bootstrap start up join": NEW_CLUSTER},
    "schedule": {
        "history runs jobs log logs": SCHEDULE_RESULTS,
        "trigger backfill": "use `penstock schedule run NAME`, with --since TIME for past due times",
    },
    "study": {"export csv table dump": "use `penstock study results DIRECTORY --csv FILE`"},
    "job": {"export": f"use {JOB_TABLE}"},
}
# For each subcommand, words that might mean it. Typing such a word prints a suggestion and runs nothing.
SUBCOMMAND_GUESSES: Final = {
    "list": ("status", "info", "show"),
    "cancel": ("stop", "end", "terminate", "rm", "remove", "delete", "del", "revoke"),
    "forget": ("rm", "remove", "delete", "del", "purge", "clear"),
    "stop": ("rm", "remove", "delete"),
    "submit": ("start",),
    "run": ("start", "exec"),
    "pause": ("stop", "disable"),
    "resume": ("start", "enable"),
    "disable": ("stop", "lock", "ban"),
    "kick": ("kill", "close", "disconnect", "rm", "remove", "delete"),
}
# For each command line, the ambiguous top-level words for which it is suggested. Its placeholders, such as NAME, are
# shown if the user gave no arguments.
COMMAND_LINE_GUESSES: Final = {
    "up --tasks MODULE": ("start",),
    "serve": ("start", "server", "daemon", "broker"),
    "pool start --tasks MODULE": ("start", "worker", "work"),
    "pool stop NAME": ("stop", "kill", "shutdown"),
    "job cancel ID": ("stop", "kill", "revoke"),
    "token delete NAME": ("revoke",),
    "job run -- COMMAND": ("sbatch", "srun", "qsub", "exec"),
    "job run --local -- COMMAND {} ::: FILES": ("parallel", "xargs"),
    "job show ID": ("show", "inspect", "sacct"),
    "queue list": ("list", "ls"),
    "job list": ("list", "ls", "ps", "qstat", "sacct"),
    "topic list": ("list", "ls"),
    "table list": ("list", "ls"),
    "pool list": ("list", "ls", "ps", "sinfo"),
    "node list": ("sinfo",),
    "pull NAME --ack": ("get", "pop", "reserve"),
    "table get TABLE KEY": ("get",),
    "table put TABLE KEY VALUE": ("set", "put"),
    "push NAME BODY": ("put", "send"),
    "job submit QUEUE ARGUMENTS": ("send",),
    "topic replay TOPIC --follow": ("sub", "subscribe", "tail", "follow", "watch"),
    "events": ("tail", "follow", "watch", "monitor"),
    "top": ("monitor",),
    "web": ("ui", "dashboard", "console", "flower"),
    "schedule add NAME --queue QUEUE --cron LINE": ("cron", "crontab", "beat", "every"),
    "init": ("config", "configure", "setup", "settings"),
    "queue configure NAME": ("config", "configure", "set", "settings"),
}


def translate_option(name: str, call: str, accepted: Collection[str]) -> str:
    """Return advice on what to use in place of the unknown option `name`, or "" if there is none.

    `call` is a function or a command, such as "Executor.map" or "job run". `accepted` has its options, as users spell
    them.
    """
    spellings = {_normalize(option): option for option in accepted}
    guess = _normalize(name)

    # Use the first row that lists this name, applies to this call, and recommends no option that the call lacks.
    for row in OPTIONS:
        if guess not in row.guesses.split() or (row.calls and call not in row.calls):
            continue
        if not row.option:
            return row.advice
        if row.option in spellings:
            return f"use {spellings[row.option]} instead" + (f", {row.advice}" if row.advice else "")

    # The option may exist with another spelling, such as `--max-dead` for `--max_dead`.
    has_other_spelling = spellings.get(guess, name) != name
    return f"use {spellings[guess]} instead" if has_other_spelling else ""


def explain_option(name: str, call: str, accepted: Collection[str]) -> str:
    """Return the hint for an unknown option in Python: its translation, and all options that the call accepts."""
    from difflib import get_close_matches  # Imported late, because most importers need only the tables.

    advice = translate_option(name, call, accepted)
    if not advice and (close_matches := get_close_matches(name, accepted, 1, MIN_SIMILARITY)):
        advice = f"you may mean {close_matches[0]}"
    listing = f"the options are {', '.join(accepted)}" if accepted else "there are no options"
    return f"{advice}; {listing}" if advice else listing


def translate_attribute(owner: str, name: str) -> str:
    """Return what to write in place of a missing attribute, or "". `owner` is a key of ATTRIBUTES."""
    return _find_advice(ATTRIBUTES[owner], name)


def translate_command(group: str, word: str) -> str:
    """Return the advice for a missing subcommand of `group`, or ""."""
    return _find_advice(COMMANDS.get(group, {}), word)


def _find_advice(rows: dict[str, str], name: str) -> str:
    return next((advice for guesses, advice in rows.items() if name in guesses.split()), "")


def _normalize(option: str) -> str:
    """Return an option as Python would spell it, so that `--max-retries` becomes `max_retries`."""
    return option[2:].replace("-", "_") if option.startswith("--") else option
