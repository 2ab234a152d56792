"""The prefixes that a line in a job's log can have."""

from typing import Final

STDERR: Final = "stderr: "  # The job wrote the line to stderr.
NOTE: Final = "penstock: "  # The line is a warning from the pool.
CUT_ENDING: Final = " ... the rest of this line is in the pool's log"  # This ends a line that was too long for a log.
