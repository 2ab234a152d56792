"""The parts of the application simulator that the laws use, under today's names.

A comparison with an earlier release imports that release's simulator, which has other names up to 0.9.0.
"""

from operator import attrgetter

from penstock.testing.simulation import patches, simulate
from penstock.testing.simulation.faults import Faults
from penstock.testing.simulation.process import Process
from penstock.testing.simulation.world import World

__all__ = ["Faults", "World", "install_patches", "read_version", "silence_output"]


def rename_method(cls, old_name, new_name):
    """Give a method a new name. Calls of the old name then reach an override of the new name."""
    setattr(cls, new_name, getattr(cls, old_name))
    setattr(cls, old_name, lambda self, *args: getattr(self, new_name)(*args))


if hasattr(patches, "install_patches"):
    install_patches = patches.install_patches
    silence_output = simulate.silence_output
else:
    install_patches = patches.simulated
    silence_output = simulate.quiet
    rename_method(Faults, "at", "draw_fault")
    rename_method(World, "_is_at_rest", "_is_idle")
    Process.is_finished = property(attrgetter("is_over"))


def read_version(node):
    """Return the version of a simulated node, which may be of another release than the clients."""
    node_info = node.surroundings.node_info if hasattr(node, "surroundings") else node.around.about
    return node_info["version"]
