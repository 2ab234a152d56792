"""Converts Decimals, enums, dataclasses and models to plain values and back, for readers of results and for tasks."""
