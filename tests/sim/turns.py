"""One turn of a node in the world, which may end it at each step, in the order of `Daemon._carry_out`."""

from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from penstock.broker.node.checkpoint import Writes, has_only_entries
from penstock.broker.node.node import Turn
from penstock.broker.storage.commit_stats import OVERLAP_MAX_MS
from penstock.broker.storage.data_folder import StartError
from penstock.broker.storage.rows import CorruptRow
from penstock.peers.entry import CorruptEntry
from penstock.peers.raft.messages import RequestVoteResponse
from penstock.protocol import wire

from .checks import Broken
from .host import Host
from .machine import Machine
from .tally import BACKGROUND

if TYPE_CHECKING:
    from .world import World

TURNS_MAX = 150_000  # of one run: more is a storm of messages
POWER_CUT_CHANCE = 0.02  # This applies to each flush in the background, in the seeds in which turns may crash.


class Turns:
    """The turns of all nodes."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.count = 0
        self.random = Random(f"{world.seed} flushes")

    def call(self, host: Host) -> None:
        """Let it have a turn at this moment."""
        if not host.called:
            host.called = True
            self.world.at(self.world.now_ms, self._turn, host)

    def _ring(self, host: Host, alarm: int) -> None:
        if alarm == host.alarm:
            host.alarm_ms = -1
            self.call(host)

    def _turn(self, host: Host) -> None:
        host.called = False
        machine = host.machine
        if machine is None or host.writing or self.world.now_ms < host.paused_until_ms:
            return  # what came waits for the end of it
        self.count += 1
        if self.count > TURNS_MAX:
            raise Broken("storm", f"{TURNS_MAX} turns in {self.world.now_ms} ms")
        host.now_ms = self.world.now_ms + host.offset_ms
        machine.node.wall_ahead_ms = host.clock_wrong_ms - host.offset_ms
        if host.primary_term:
            self.world.checks.received(host, [message for message, _ in machine.wires.received])
        try:
            turn = machine.turn(host.now_ms)
        except (CorruptEntry, CorruptRow) as fault:
            self.world.stop(host, fault)
            return
        except StartError as fault:
            self.world.refuse(host, fault)
            return
        news = self._find_news(host, machine, turn)
        self.world.checks.turn(host, news)
        if self._crashes(host, "before anything of the turn left"):
            return
        early = machine.publish(turn)
        if early or (turn.may_reply_first and turn.replies):
            self.world.checks.shown(host, news)
        for message in early:
            self.world.broadcast(host, message)
        if turn.may_reply_first and not self._answer(host, machine, turn.replies):
            return
        if self._crashes(host, "with its broadcast out, and nothing written"):
            return
        if self._crashes(host, "while it wrote"):
            self._tear(host, turn)
            return
        if turn.may_flush_later and self._flush_later(host, turn.writes):
            machine.node.overlap.mark_flushing()
            self.world.checks.written(host, turn)
            if not self._crashes(host, "with a flush running"):
                self._end_turn(host, machine, turn)
            return
        self._write(host, turn)

    def _find_news(self, host: Host, machine: Machine, turn: Turn) -> Turn:
        """Return the turn with the entries that it has appended, whether they are written now or later."""
        collected = machine.raft.log.unwritten
        if not (collected or host.collected_count):
            return turn
        entries = [*turn.writes.entries, *collected]
        if turn.may_reply_first:  # Otherwise, a new primary may have replaced the collected entries.
            entries = entries[host.collected_count :]
        host.collected_count = len(collected)
        return replace(turn, writes=turn.writes._replace(entries=entries))

    def _flush_later(self, host: Host, writes: Writes) -> bool:
        """Start a flush in the background if the disk is slow, and return whether one is running."""
        world = self.world
        if not has_only_entries(writes) or (host.disk.flushing is not None and writes.entries):
            raise Broken("write during a flush", f"node {host.node} does not wait for its disk (rules 1, 38)")
        if host.disk.flushing is not None:
            return True

        longest_ms = max(host.background_ms, host.slow_ms)
        end_ms = max(world.now_ms + host.flush_ms, host.stalled_until_ms)
        if longest_ms:
            end_ms += self.random.randint(1, longest_ms)
        does_it_pay = end_ms > world.now_ms and host.flush_ms <= OVERLAP_MAX_MS
        if not does_it_pay or not writes.entries or not host.disk.start_flush(writes):
            return False

        world.note(host.node, "flushes", f"up to {writes.entries[-1].index} until {end_ms / 1000:.3f}")
        host.flush_end_ms = end_ms
        world.at(end_ms, self._end_flush, host, host.life, writes)
        if self.random.random() < POWER_CUT_CHANCE:
            world.at(self.random.randrange(world.now_ms, end_ms), self._cut_power, host, host.life)
        return True

    def _cut_power(self, host: Host, life: int) -> None:
        if self.world.crash_chance and life == host.life:
            self.world.crash(host, "during a flush")

    def _end_flush(self, host: Host, life: int, writes: Writes) -> None:
        is_alive = host.machine is not None and life == host.life
        self.world.tally.count(BACKGROUND, "flushes without a crash", is_alive)
        if is_alive and host.disk.flushing is writes:
            host.disk.end_flush()
            self.call(host)

    def _write(self, host: Host, turn: Turn) -> None:
        """Let the node wait for its disk: first for a flush in the background, and then for the writes of the turn."""
        waiting_ms = 0 if host.disk.flushing is None else host.flush_end_ms - self.world.now_ms
        flushes = 2 if turn.writes.hard or turn.writes.checkpoint else bool(turn.writes.entries)  # LMDB needs two.
        flushed_ms = max(self.world.now_ms + waiting_ms + flushes * host.flush_ms, host.stalled_until_ms)
        if host.slow_ms:
            host.writing = True
            delay_ms = max(waiting_ms, 1 + self.world.random.randrange(host.slow_ms))
            self.world.at(self.world.now_ms + delay_ms, self._written, host, host.life, turn)
        elif (flushes or waiting_ms) and flushed_ms > self.world.now_ms:
            host.writing = True
            self.world.at(flushed_ms, self._written, host, host.life, turn)
        else:
            self._written(host, host.life, turn)

    def _tear(self, host: Host, turn: Turn) -> None:
        """The crash may leave a part of what was written."""
        world = self.world
        host.disk.journal.tear(turn.writes)
        if (
            turn.writes.entries
            and host.disk.flushing is None
            and world.random.random() < world.tear_chance
            and world.may_lose(host)
        ):
            world.note(host.node, "disk", "is torn")
            host.disk.tear(turn.writes, world.random)

    def _written(self, host: Host, life: int, turn: Turn) -> None:
        machine = host.machine
        if machine is None or life != host.life:
            return
        host.writing = False
        host.disk.commit(turn.writes)
        presided = host.was_primary
        self.world.checks.shown(host, turn)
        self.world.checks.written(host, turn)
        if turn.writes.truncate_from is not None:
            self.world.note(host.node, "truncates", f"from {turn.writes.truncate_from}")
        if self._crashes(host, "with the turn written, and no message of it out"):
            return
        if not self._answer(host, machine, machine.written(turn)):
            return
        if host.primary_term != presided:
            host.was_primary = host.primary_term
            self.world.note(host.node, "is primary", f"of term {host.primary_term}")
            self.world.elected(host)
            if host.machine is None:
                return
        self._end_turn(host, machine, turn)

    def _answer(self, host: Host, machine: Machine, replies: list[tuple[bytes, list[bytes]]]) -> bool:
        """What clients are told leaves. False: it crashed on the way."""
        for route, frames in replies:
            reply = wire.parse_reply(frames)
            self.world.checks.replied(host, reply.body)
            if not self.world.operators.receive(route, reply):
                channel = host.channels.get(route)
                if channel is None or not channel.stands:
                    machine.unsent.append(route)
                else:
                    self.world.reply(channel, frames)
            if self._crashes(host, "with some answers out"):
                return False
        return True

    def _end_turn(self, host: Host, machine: Machine, turn: Turn) -> None:
        before = machine.raft.log.commit
        state = machine.node.context.state
        try:
            messages = machine.settle(turn, self.world.now_ms + host.offset_ms)
        except (CorruptEntry, CorruptRow) as fault:
            self.world.stop(host, fault)
            return
        if machine.node.context.state is not state and not turn.deposed:
            self.world.note(host.node, "installs", f"a snapshot of {machine.node.context.state.applied}")
            self.world.checks.installed(host, before)
        while host.disk.repaired:
            self.world.checks.bodies(host, [host.disk.repaired.pop()])
        if turn.deposed:
            self.world.operators.glance(host)
        self.world.checks.model(host, always=turn.deposed or turn.writes.checkpoint is not None)
        for to, message in messages:
            if type(message) is RequestVoteResponse and message.granted and not message.pre:
                self.world.checks.voted(host, message, to)
            self.world.checks.sent(host, message, to)
            if to in self.world.hosts:
                self.world.send(host, self.world.hosts[to], message, broadcast=False)
            if type(message) is RequestVoteResponse and message.granted and not message.pre:
                self.world.voted(host)
            if host.machine is None or self._crashes(host, "with some messages out"):
                return
        self._forget_channels(host, machine)
        if machine.has_more:
            self.call(host)
        self._set_alarm(host, machine.wait_ms(self.world.now_ms + host.offset_ms))

    def _forget_channels(self, host: Host, machine: Machine) -> None:
        """The node learns which connections have ended, once it has everything that was said on them."""
        now_ms = self.world.now_ms
        ended = [
            route
            for route, channel in host.channels.items()
            if not channel.stands and not channel.is_hole and channel.there_ms < now_ms
        ]
        if ended and not machine.clients and not machine.postponed:
            for route in ended:
                del host.channels[route]
            machine.node.forget_connections(ended, now_ms + host.offset_ms)

    def _crashes(self, host: Host, why: str) -> bool:
        if self.world.crash_chance and self.world.random.random() < self.world.crash_chance:
            self.world.crash(host, why)
            return True
        return False

    def _set_alarm(self, host: Host, wait_ms: int) -> None:
        at_ms = self.world.now_ms + max(wait_ms, 1)
        if at_ms != host.alarm_ms:
            host.alarm += 1
            host.alarm_ms = at_ms
            self.world.at(at_ms, self._ring, host, host.alarm)
