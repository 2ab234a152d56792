"""The prefixes that a line in a job's log can have."""

from typing import Final

STDERR: Final = "stderr: "  # The job wrote the line to stderr.
NOTE: Final = "penstock: "  # The line is a warning from the pool.
