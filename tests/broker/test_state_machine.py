"""The table of commands: each one has a handler, which takes that command."""

from typing import get_type_hints

from kit.world import Client, World

from penstock.broker.commands.state_machine import HANDLERS
from penstock.peers import commands as cmd


def test_every_command_has_a_handler_that_takes_it():
    assert set(HANDLERS) == set(cmd.KINDS.values())
    for command, handler in HANDLERS.items():
        assert get_type_hints(handler)["command"] is command, handler


def test_an_entry_that_repeats_a_sequence_number_gets_the_stored_reply_and_changes_nothing():
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"x")
    machine = world.node.context.state_machine
    *_, entry = (entry for entry in world.disk.replay() if type(entry.command) is cmd.AppendMessages)
    assert machine.apply(entry._replace(index=machine.state.applied + 1)).body["offset"] == 0
    assert machine.state.queue("jobs").next == 1
