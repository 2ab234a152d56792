"""Tables, which hold key-value rows that applications keep alongside their queues.

Within `broker/`, this package imports from `rows/`.
"""
