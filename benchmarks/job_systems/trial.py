"""Measures one system and prints its metrics as JSON. Each trial has a fresh process with only that system's client."""

import json
import sys
from importlib import import_module

from job_systems.measure import Sizes

if __name__ == "__main__":
    module, jobs, seconds = sys.argv[1:]
    metrics = import_module(f"job_systems.{module}").measure(Sizes(int(jobs), float(seconds)))
    sys.stdout.write(f"\n{json.dumps(metrics)}\n")
