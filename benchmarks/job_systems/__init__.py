"""Compares Penstock with other job systems. Each system has a module with a function `measure(sizes)`."""
