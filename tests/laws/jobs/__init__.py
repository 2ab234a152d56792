"""The laws for jobs: a job's fate does not depend on its neighbours.

`plan.py` draws a program, `tasks.py` is its code, and `run.py` plays it. The tasks log each call. `history.py` holds
those calls and the jobs' outcomes, and `laws.py` judges the history. `bugs.py` has a bug for each law to find.
"""
