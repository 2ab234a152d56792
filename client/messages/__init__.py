"""Sending and receiving messages: producers, consumers, acks, replays and events.

`Producer` and `Consumer` are the entry points. `Batcher` and `AckBatcher` decide what goes into one request, and do no
I/O. The package `jobs` builds on it.
"""
