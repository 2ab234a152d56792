"""Helpers for sockets that clients and nodes share: CURVE keys, binding, monitors and the ZeroMQ context."""
