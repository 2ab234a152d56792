"""With this directory in PYTHONPATH, each Python process reports to the directory in the variable COUNTS.

A new interpreter leaves the file `started-PID`. On a signal, a process writes the file `calls-PID`, with the number of
its Python calls since the previous signal.
"""

import os
import signal
import sys
import threading

calls = 0


def count(frame, event, argument):
    global calls
    if event == "call":
        calls += 1


def report(number, frame):
    global calls
    os.symlink(str(calls), f"{os.environ['COUNTS']}/calls-{os.getpid()}")  # A link appears together with its text.
    calls = 0


os.mkdir(f"{os.environ['COUNTS']}/started-{os.getpid()}")
signal.signal(signal.SIGRTMAX, report)
threading.setprofile(count)
sys.setprofile(count)
