"""Logs a warning when publishes are refused because a disk is full, or when a node with a full disk is left behind."""

import logging
import shutil

from ..node.turn_context import TurnContext
from ..storage.store import Store

REPEAT_INTERVAL_MS = 60_000  # The interval between repeated warnings.
logger = logging.getLogger("penstock.daemon")


class FullLog:
    def __init__(self) -> None:
        self._due_ms = 0

    def warn_if_due(self, context: TurnContext, store: Store, now_ms: int) -> None:
        """Log the disk-full warning, at most once per REPEAT_INTERVAL_MS.

        Call this when a publish was just refused, or the other nodes are continuing without a node whose disk is full.
        """
        if now_ms < self._due_ms:
            return
        self._due_ms = now_ms + REPEAT_INTERVAL_MS

        # `passed_over` has the nodes that have been full for so long that publishing continues without them.
        # `full_node` is the node with the least free space.
        passed_over = context.cluster_room.passed_over
        if passed_over:
            logger.warning(
                "storage full: node %s has no room for new messages, and the others go on without it: free some of its "
                "disk, or replace it", ", ".join(map(str, sorted(passed_over))),
            )  # fmt: skip
        elif context.full_node != context.raft.node:
            logger.warning(
                "storage full: a publish was refused, because node %d has room for %d bytes only", context.full_node,
                max(0, context.room_bytes),
            )  # fmt: skip
        elif store.is_over_quota:
            logger.warning(
                "storage full: a publish was refused, because the file system grants no more space in %s: check your "
                "disk quota", store.directory,
            )  # fmt: skip
        else:
            usage = store.usage()
            logger.warning(
                "storage full: a publish was refused, %d bytes may still be published; %d are used of "
                "storage.map_size=%d, and the disk has %d free", usage["room_bytes"], usage["used_bytes"],
                usage["map_bytes"], shutil.disk_usage(store.directory).free,
            )  # fmt: skip
