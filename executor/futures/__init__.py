"""Turns the outcomes of jobs into the results of futures. Start reading at `futures.py`."""
