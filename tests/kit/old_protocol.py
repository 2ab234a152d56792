"""Lets a node in a test write the log of an earlier protocol, which today's nodes only replay."""

from penstock.broker.node import node, request_handler


def use_old_protocol(patch, protocol):
    """Keep the node at this protocol, and let it accept changes, until the patch is undone. It does no housekeeping."""
    patch.setattr(node, "choose_protocol", lambda raft, state: protocol)
    patch.setattr(request_handler, "OLDEST_PROTOCOL", protocol)
