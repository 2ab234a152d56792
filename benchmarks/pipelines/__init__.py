"""Compares graphs of calls in `Executor.local()` with Dask's futures."""
