"""Keeps out a node that comes back without its data, or with an older copy of its data.

A node that has lost its disk has forgotten its votes and the entries that it acknowledged. If it rejoined under its old
node id, it could vote twice in one term, or cause committed entries to be lost. Raft assumes that this never happens,
and this module checks it. Every message between nodes carries its sender's `DiskReport`, and each node remembers the
latest report from every other node. That detects two cases:

- *A different disk.* Each data directory gets a random disk id when it is created. A node trusts the first id
  that it receives from another node (trust on first use), and ignores messages with a different id.
- *An older copy of the same disk*, such as a restored snapshot of a virtual machine. A disk's write number increases
  with each transaction, and a message is sent only after the transaction that it reports. So a process runs on an older
  copy if it started with a lower write number than other nodes have already seen (`opened` < `written`).

A node whose messages are ignored receives an `IdentityMessage` with what is known about it, and stops. A new replicated
broker waits until all its nodes know each other. A restarted node waits briefly until the other nodes have checked its
disk (`confirmed_by`).

Safety depends on this order: when `is_changed` is set, `disk_ids` must be on disk before that node's messages are
handled. Otherwise a crash would forget the disk id, and a different disk would be accepted. Disk ids in the log
(`SetMembers`) are committed by a majority, so they override what this node saw first. `reports` may be written later,
because a crash then only forgets the other nodes' latest write numbers.
"""

import enum
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from .messages import MEMBER, REMOVED, STRANGER, DiskReport, IdentityMessage


class IdentityConflict(NamedTuple):
    """A report from node `by` that this node's disk is not the disk that `by` remembers.

    `known` is the disk id that `by` remembers. If it equals this node's actual disk id, the disk is an older copy:
    `by` has seen more writes than the disk had at startup.
    """

    by: int
    known: int


class Objection(enum.Enum):
    """The reason why two nodes that can connect do not belong to the same replicated broker."""

    REMOVED = "the cluster has removed node {me}"
    STRANGER = "it does not count node {me} as a member"
    OTHER_LIST = "it has another list of [[cluster.peer]], and the new cluster cannot begin"


class NodeIdentities:
    """What one node knows about its own disk and the disks of the other nodes."""

    def __init__(
        self,
        node: int,
        local_report: DiskReport,
        disk_ids: Mapping[int, int],
        reports: Mapping[int, DiskReport] | None = None,
    ) -> None:
        """Start with `local_report`, the current state of this node's disk.

        `disk_ids` and `reports` are the disk ids and the latest disk states of the other nodes, as stored on disk.
        """
        self.node = node
        self.local_report = local_report
        self.disk_ids: dict[int, int] = dict(disk_ids)  # The random id of each node's disk (data directory).
        # The latest disk state that each other node has reported.
        self.reports: dict[int, DiskReport] = dict(reports or {})
        self.is_changed = False  # True if `disk_ids` has changed, and must be written before messages are handled.
        self.confirmed_by: set[int] = set()  # The nodes that have confirmed that they accept this process's messages.
        # Set once another node has reported that this node's disk is a different disk or an older copy.
        self.refusal: IdentityConflict | None = None
        self.members: Collection[int] | None = None  # The members according to the log, or None if not known yet.
        self.removed: set[int] = set()  # The nodes that were removed from the membership.
        # Nodes that refuse this node now but may soon accept it, and are therefore asked again.
        self.objecting: set[int] = set()
        self.founders = 0  # A checksum of the founding nodes of a new replicated broker, or 0 once it has formed.
        # Maps each node that should get an IdentityMessage to that message's `answer` flag.
        self._to_greet: dict[int, bool] = {}

    def reason_to_ignore(self, node: int, report: DiskReport, is_proven: bool) -> str:
        """Return why messages from `node` with this disk report must be ignored, or "" to accept them.

        The reason is "replaced" for a different disk, and "outdated" for an older copy of the disk or an earlier
        process. `is_proven` is true if the message is known to come from `node`. Only then is a new disk id remembered.
        """
        if not is_proven and node not in self.disk_ids:
            return ""  # Do not remember the disk id, because any process that can connect could have made it up.
        if not self.check(node, report.number):
            reason = "replaced"
        elif self.is_outdated(node, report):
            reason = "outdated"
        else:
            return ""
        self.greet(node, needs_reply=False)  # Tell the node what is known about it, so that it stops.
        return reason

    def check(self, node: int, disk: int) -> bool:
        """Return whether `disk` is the disk id that is known for `node`.

        The first disk id that is seen for a node is accepted and stored.
        """
        known_id = self.disk_ids.get(node)
        if known_id is None:
            self._learn(node, disk)
        return known_id in (None, disk)

    def is_outdated(self, node: int, report: DiskReport) -> bool:
        """Return whether the sender of `report` started with fewer disk writes than `node` is known to have made.

        If so, the message is a late message from an earlier process, or its sender runs on an older copy of the disk.
        `node` itself can tell which is the case when it receives an IdentityMessage.
        """
        latest = self.reports.get(node)
        return latest is not None and latest.process != report.process and report.opened < latest.written

    def record_report(self, node: int, report: DiskReport) -> None:
        """Store the disk state that `node` has reported, unless the same process has already reported a later state.

        The report must come from an authenticated message.
        """
        if node not in self.disk_ids:
            return
        latest = self.reports.get(node)
        if latest is None or latest.process != report.process:
            self.greet(node, needs_reply=False)  # Tell the new process that its messages are accepted.
        elif latest.written > report.written:
            return
        self.reports[node] = report

    def objection(self, message: IdentityMessage) -> Objection | None:
        """Return the reason why the sender and this node do not belong together, or None if they do."""
        if message.standing == REMOVED:
            return Objection.REMOVED
        if message.founders and self.founders and message.founders != self.founders:
            return Objection.OTHER_LIST
        return Objection.STRANGER if message.standing == STRANGER else None

    def handle(self, message: IdentityMessage, is_proven: bool = True) -> None:
        """Handle an IdentityMessage, in which another node says what it knows about this node.

        The sender's disk must already have been checked. If the sender is not authenticated (`is_proven` is false), the
        message is only answered and not believed, because a forged message could stop this node.
        """
        if is_proven:
            self._compare(message)
        if message.answer:
            self.greet(message.sender, needs_reply=False)

    def _compare(self, message: IdentityMessage) -> None:
        """Compare what the sender knows about this node with this node's disk, and record the result.

        The result is a conflict (`refusal`), an objection that may pass (`objecting`), or a confirmation
        (`confirmed_by`).
        """
        objection = self.objection(message)
        self.objecting.discard(message.sender)
        # `message.known`, `process` and `written` are the disk id, process and write count that the sender last saw
        # from this node. `known` is 0 if it has seen none.
        is_this_process = message.process == self.local_report.process

        # Check whether this node's disk is an outdated copy before looking at objections. An objection that this node
        # was removed is not final: the removal may still be undone while the node that knows of the lost writes is
        # down.
        if (
            message.known == self.local_report.number
            and not is_this_process
            and message.written > self.local_report.opened
        ):
            self.refusal = IdentityConflict(message.sender, message.known)
        elif objection is not None:
            if objection is not Objection.REMOVED:
                self.objecting.add(message.sender)
        elif message.known not in (0, self.local_report.number):
            # The sender remembers a different disk.
            self.refusal = IdentityConflict(message.sender, message.known)
        elif is_this_process:
            self.confirmed_by.add(message.sender)

    def greet(self, node: int, needs_reply: bool) -> None:
        """Schedule an IdentityMessage to `node`. If `needs_reply` is true, ask for one in return."""
        self._to_greet[node] = needs_reply or self._to_greet.get(node, False)

    def take_messages(self, nodes_to_ask: Iterable[int] = ()) -> list[tuple[int, IdentityMessage]]:
        """Return the identity messages to send, including a request for a reply to each node in `nodes_to_ask`.

        Call this only when `disk_ids` is on disk, because the messages report its contents.
        """
        to_greet = self._to_greet | dict.fromkeys(nodes_to_ask, True)
        self._to_greet = {}
        return [(node, self._identity_message(node, needs_reply)) for node, needs_reply in to_greet.items()]

    def _identity_message(self, node: int, needs_reply: bool) -> IdentityMessage:
        latest = self.reports.get(node)
        process, written = (0, 0) if latest is None else (latest.process, latest.written)
        standing = MEMBER if self.members is None or node in self.members else STRANGER
        return IdentityMessage(
            self.node, self.disk_ids.get(node, 0), process, written, needs_reply,
            REMOVED if node in self.removed else standing, self.founders,
        )  # fmt: skip

    def set_from_log(self, disks: Mapping[int, int]) -> None:
        """Adopt the nodes' disk ids from a membership change in the log. They override what this node has seen."""
        for node, disk in disks.items():
            if self.disk_ids.get(node) != disk:
                self._learn(node, disk)

    def forget(self, removed: Collection[int]) -> None:
        """Forget these permanently removed nodes."""
        for node in self.disk_ids.keys() & removed:
            del self.disk_ids[node]
            self.reports.pop(node, None)
            self.is_changed = True

    def admit(self) -> None:
        """Record that all founding nodes know this node's disk, so that it need not wait for them again."""
        self._learn(self.node, self.local_report.number)

    @property
    def is_admitted(self) -> bool:
        return self.disk_ids.get(self.node) == self.local_report.number

    def _learn(self, node: int, disk: int) -> None:
        self.disk_ids[node] = disk
        self.reports.pop(node, None)  # The old report described a different disk.
        self.is_changed = True
