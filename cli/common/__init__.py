"""Code that all commands share: common options, flags, output and exit codes.

This package imports no other package of `cli`.
"""
