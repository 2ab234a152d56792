"""The laws of reuse: a study that runs again gives what `ProcessPoolExecutor` gives in a clean directory.

`plan.py` draws a study from the pieces in `ingredients.py`, and `sources.py` writes its files. `run.py` runs it, runs
it again, changes one thing, and runs it a third time. `laws.py` judges each run.

Starting a broker costs far more than the calls do. So ten consecutive seeds form a *batch*, which shares one script
and one executor. Each seed has its own functions and files. Workers are replaced if a seed has left something in them
that would affect others, so a seed behaves the same when it is alone.
"""
