"""Plays the generated programs on an earlier release too, and reports what has become worse."""
