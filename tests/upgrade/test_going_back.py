"""An earlier release that lacks the disk format says so, and changes nothing."""

from pathlib import Path

import pytest

import penstock
from penstock.cli.common.exit_codes import Refused
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.protocol.version import PROTOCOL, PROTOCOLS

from . import content
from .old_release import FIRST, LAST, unpack_release

pytestmark = pytest.mark.slow


@pytest.mark.long_except(LAST)
@pytest.mark.parametrize(("release", "end"), [(FIRST, PrivateDaemon.stop), (LAST, PrivateDaemon.kill)])
def test_rule_37_an_earlier_release_names_the_disk_format_that_it_lacks(
    release: str, end: object, tmp_path: Path
) -> None:
    old = unpack_release(tmp_path / "old", release)
    with PrivateDaemon(folder=tmp_path / "node") as daemon:
        with penstock.connect(daemon.endpoint) as client:
            content.fill(client)
        end(daemon)
        daemon.program = old.program
        with pytest.raises(Refused, match=rf"has disk format {PROTOCOLS[PROTOCOL].disk_format}, and this version "):
            daemon.start()
        daemon.program = PENSTOCK
        daemon.start()
        with penstock.connect(daemon.endpoint) as client:
            content.go_on(client)
