"""Measures how many times per second one thread can call `enqueue`, without a hook and without a pool."""

import json
import sys
from statistics import median
from time import perf_counter

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon


@penstock.task(queue="mail")
def welcome(user: int) -> int:
    return user


def seconds_for(user: int) -> float:
    began_s = perf_counter()
    welcome.enqueue(user)
    return perf_counter() - began_s


with PrivateDaemon() as daemon, penstock.set_default_client(daemon.endpoint):
    json.dump({"rate": 1 / median(map(seconds_for, range(3_000)))}, sys.stdout)
