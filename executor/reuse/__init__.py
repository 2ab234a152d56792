"""Lets the calls of an executor take stored results.

`reuser` computes the id of each call, `samples` numbers equal calls, and `calls` looks the ids up and returns futures.
"""
