"""`python -m kit.buggy_daemon CONFIG`: a broker with bugs. It fails for each message with the word "poison", after it
has changed its state, and for each description of a queue."""

import sys
from typing import Any

from penstock.broker.commands import state_machine
from penstock.broker.config_file import load
from penstock.broker.daemon.loop import serve
from penstock.broker.requests import reads
from penstock.common.stderr_log import log_to_stderr
from penstock.peers.commands import AppendMessages
from penstock.peers.entry import Entry


def main() -> None:
    right = state_machine.HANDLERS[AppendMessages]

    def append(state: Any, entry: Entry, command: Any) -> Any:
        answer = right(state, entry, command)
        if b"poison" in entry.payload:
            raise KeyError("a bug")
        return answer

    def describe(*args: object) -> Any:
        raise TypeError("another bug")

    state_machine.HANDLERS[AppendMessages] = append
    reads.READS = {**reads.READS, "describe": describe}  # type: ignore[misc]
    log_to_stderr("info")
    serve(load(sys.argv[1]), sys.argv[1])


if __name__ == "__main__":
    main()
