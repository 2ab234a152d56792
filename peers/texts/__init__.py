"""Reads what people write: in files and on stdin, as their programs save it, and single values such as times."""
