"""Laws for pipelines: generated graphs of jobs, with one everyday event, some broken stages and a repair.

`plan.py` draws a graph, `tasks.py` has its tasks, `run.py` plays it at one of the `sites.py`, and `laws.py` judges it.
`futures.py` plays the same graphs with the chained futures of an executor. The control is plain Python.
"""
