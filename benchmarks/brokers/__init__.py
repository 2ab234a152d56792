"""`make bench-peers`: Penstock and the brokers that it replaces, measured side by side by the same code.

broker.py has the interface of a broker, measure.py the five measurements, and each broker has a module.
"""
