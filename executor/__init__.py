"""`Executor`: futures, studies, and the private broker on one machine or a cluster. Start reading at `executor.py`."""
