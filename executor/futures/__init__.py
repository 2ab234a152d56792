"""Turns the outcomes of jobs into the results of futures.

The program holds a `JobFuture` (`futures`), and the executor works with its `Call` (`call`). A `FutureReader`
(`reader`) sends the jobs of one queue and reads their outcomes. It loads results with `loading`, shows what calls print
with `printed`, and deletes the results that nobody needs with `spent`.
"""
