"""Plays the laws for jobs on a simulated pool, where a seed fixes all timing.

The dispatcher and `RecentFailures` are the real code. `events.py` is their clock, `queues.py` models the broker and the
prefetcher, and `workers.py` and `worlds.py` model the processes that `calls.py` runs in. `pool.py` is the supervisor's
loop, and `run.py` plays a plan. Child processes, hosts, and kills of pools and brokers are left to the real seeds.
Tests of the dispatcher write their own programs with `stories.py`.
"""
