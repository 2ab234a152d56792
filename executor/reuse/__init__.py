"""Lets the calls of an executor take stored results.

1. `reuser` computes the id of each call from its code and its arguments, and `samples` numbers equal calls.
2. `calls` looks the ids up, submits the calls that have no result, and returns a future for each call.
3. In a study, `run_record` writes which job answers each call, for the table of results. `versions` describes the
   call's function, `parameters` turns its arguments into cells, and `baselines` hides the cells that never vary.
"""
