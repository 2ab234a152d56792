"""Checks that a disk has every body that its checkpoint needs, however its entries were thinned or repaired."""

import msgpack

from penstock.broker.storage.recovery import load_state_machine
from penstock.peers.entry import decode, get_thinning_index


def lost_bodies(disk, committed, indexes):
    """Describe what these entries of the disk lack, compared with the `committed` log."""
    entries = [decode(index, disk.log[index]) for index in indexes if index in disk.log and disk.is_sound(index)]
    thinned = {entry.index: _messages(entry) for entry in entries if get_thinning_index(entry)}
    if not thinned:
        return
    if max(thinned) > disk.floor:
        yield f"entry {max(thinned)} is thinned, but may still be replicated"
    whole = {index: _messages(committed[index - 1]) for index in thinned}
    for index, at in _needed(load_state_machine(disk).state):
        if index in thinned and thinned[index][at] != whole[index][at]:
            yield f"entry {index} has {thinned[index][at]} instead of {whole[index][at]}"


def _messages(entry):
    bodies, headers = msgpack.unpackb(entry.payload)
    return [*zip(bodies, headers or [None] * len(bodies), strict=True)]


def _needed(state):
    for queue in state.queues.values():
        for offset in range(queue.first_needed, queue.next):
            if queue.kind == "topic" or not queue.groups[""].has_ended(offset):
                extent = queue.extents.at(offset)
                yield extent.entry_index, extent.start + offset - extent.first
        for index, step in queue.outcomes.after(0):
            for outcome in step:
                for by in range(outcome.count):
                    if outcome.start >= 0:
                        yield index, outcome.start + by * outcome.is_per_job
                    if outcome.message is not None:
                        yield outcome.message[0], outcome.message[1] + by
