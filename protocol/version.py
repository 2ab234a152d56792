"""The version of this release, and the protocol versions that nodes use with each other."""

from typing import Final, NamedTuple

VERSION = "0.11.0"  # Reported by the package metadata, the broker and the command line.


class Protocol(NamedTuple):
    """A version of the protocol between the nodes of a replicated broker.

    `revision` is the latest revision of the client protocol that it includes. `disk_format` is the format of
    checkpoints.
    """

    release: str  # The first release that supported this protocol.
    revision: int
    disk_format: int


# A replicated broker uses the latest protocol that all its nodes support (see
# docs/internals/decisions/0039-upgrades.md). The protocol (`State.protocol`) determines what a node writes to the log,
# and what the commands do. Add a protocol only if it is needed, because a single-node broker cannot be downgraded to a
# release that does not support it.
PROTOCOLS: Final = {
    1: Protocol("0.1.0", 8, 6),
    2: Protocol("0.2.0", 9, 7),
    3: Protocol("0.3.0", 10, 8),
    4: Protocol("0.4.0", 11, 9),
    5: Protocol("0.5.0", 12, 10),
    6: Protocol("0.6.0", 13, 11),
    7: Protocol("0.7.0", 14, 12),
    8: Protocol("0.11.0", 15, 13),
}
PROTOCOL: Final = max(PROTOCOLS)
OLDEST_PROTOCOL: Final = 7  # A broker accepts no changes until all its nodes support this protocol.
FRAMES_PROTOCOL: Final = 7  # Sends large entries between nodes in small frames.
CHAINS_PROTOCOL: Final = 8  # Lets clients send large bodies as frames of their own.
KEEPING_PROTOCOL: Final = 8  # Keeps results by size, remembers the finished times of schedules, and has unique keys.

# The state machine needs the following protocols to replay the log entries that earlier releases have stored.
RIGHTS_PROTOCOL: Final = 3  # Adds the `read` right, and makes schedules follow the rights of their owners.
# Makes interval schedules remember clock changes, and splits long work over several log entries.
STEPS_PROTOCOL: Final = 3
# Adds task options, run records, the history of pools and fair queues, and lets a job replace another job.
TASKS_PROTOCOL: Final = 4
# Lets a pool reclaim its jobs after their lease has ended, and keeps the results of unfinished arrays. It also keeps
# the `on_failure` of jobs and the default tasks of pools, and stores large values.
RESULTS_PROTOCOL: Final = 5
# Ties references to the id of their queue, holds the results of parents, thins old log entries, leaves finished
# messages out of `max_bytes`, and records which options were set.
LONG_LIFE_PROTOCOL: Final = 6
