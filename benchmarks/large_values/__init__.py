"""Compares how Penstock and other executors carry large arguments and results."""
