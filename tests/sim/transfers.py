"""A transfer of the primary's role that cannot succeed (rule 8). A storm rarely leaves a primary alive for so long."""

from . import slow_disks
from .checks import Broken
from .world import World


def check_abandoned_transfer(world: World) -> None:
    """Transfer the role to a replica that is cut off. The primary must give up the transfer and serve clients again."""
    slow_disks.await_leases(world)
    (primary,) = world.primaries()
    term = primary.term
    target = next(node for node in world.hosts if node != primary.node)
    world.network.cut = {way for node in world.hosts for way in ((node, target), (target, node))}

    world.operators.operate(primary, "cluster_transfer", {"to": target})
    abandoned_ms = world.now_ms + world.election_ms
    world.run_until(abandoned_ms + 2 * world.election_ms)

    is_serving = any(client.renewed_ms > abandoned_ms for client in world.clients)
    if world.primaries() != [primary] or primary.term != term or not is_serving:
        raise Broken("endless transfer", f"primary {primary.node} has not resumed after a failed transfer (rule 8)")
