"""Keeps jump hosts from prompting the user during a login in the background.

ssh starts another ssh for each jump host, and does not pass BatchMode on to it. But that process inherits the
environment, which can direct its prompts to a program instead of the terminal.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from .ssh_command import WOULD_ASK

# If this program only failed, ssh would try an empty password, and the server would count a failed attempt. So it ends
# the ssh that asks. SSH_ASKPASS_PROMPT is set for notices and confirmations, which send nothing to the server.
ASKPASS: Final = f"""#!/bin/sh
[ -n "$SSH_ASKPASS_PROMPT" ] || {{ echo "{WOULD_ASK}: $1" >&2; kill $PPID; }}
exit 1
"""


@contextmanager
def environment_without_prompts() -> Iterator[dict[str, str]]:
    """Yield an environment in which ssh fails instead of prompting.

    OpenSSH before 8.4 ignores SSH_ASKPASS_REQUIRE. It uses the program only if DISPLAY is set and there is no terminal,
    so start ssh in a new session. Windows cannot run the program, which ssh treats as a cancelled prompt.
    """
    with TemporaryDirectory(prefix="penstock-ssh-", ignore_cleanup_errors=True) as directory:
        program = Path(directory, "askpass")
        program.write_text(ASKPASS)
        program.chmod(0o700)
        yield {"DISPLAY": "none", **os.environ, "SSH_ASKPASS": str(program), "SSH_ASKPASS_REQUIRE": "force"}
