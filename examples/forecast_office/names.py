"""The queues and tables of the office, and its settings."""

from configparser import ConfigParser
from pathlib import Path

# Queues of requests. Whoever may push to one of them may use that service.
MASTERDATA, QUEUEING, ADMINISTRATION = "masterdata", "queueing", "administration"
DIRECTORY = "directory"  # every colleague may use this service
# The MPI ranks take jobs from the first queue, and the broker appends their results to the second one.
FORECASTS, FORECASTS_DONE = "forecasts", "forecasts-done"
WAITING = "waiting."  # and the index of a queue: the ids of the jobs that nobody has pulled
NO_QUEUE = 0  # in the ids of jobs that were forecast at once: queues begin with 1
# Tables. The keys of jobs and results are QUEUE/NUMBER.
JOBS, RESULTS, NUMBERS = "jobs", "results", "numbers"

CONFIG = ConfigParser()
CONFIG.read_string(Path(__file__).with_name("config.ini").read_text(encoding="utf-8-sig"))
RANKS = CONFIG.getint("forecasts", "ranks")
JOBS_MAX = CONFIG.getint("queues", "jobs_max")
PORT = CONFIG.getint("service", "port")
