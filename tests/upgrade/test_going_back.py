"""An earlier release opens today's data if it knows the disk format. Otherwise it says so, and changes nothing."""

from pathlib import Path

import pytest

import penstock
from penstock.cli.common.exit_codes import Refused
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK
from penstock.protocol.version import PROTOCOL, PROTOCOLS

from . import arrays, content, large_values
from .old_release import FIRST, LAST, SIXTH, unpack_release

pytestmark = pytest.mark.slow


@pytest.mark.long_except(SIXTH)
@pytest.mark.parametrize(("release", "end"), [(FIRST, PrivateDaemon.stop), (SIXTH, PrivateDaemon.kill)])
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


@pytest.mark.long_except("kill")
@pytest.mark.parametrize("end", [PrivateDaemon.stop, PrivateDaemon.kill])
def test_a_release_with_the_same_disk_format_goes_on_with_the_data(end, tmp_path):
    old = unpack_release(tmp_path / "old", LAST)
    with PrivateDaemon(folder=tmp_path / "node") as daemon:
        with penstock.connect(daemon.endpoint) as client:
            for part in (arrays, large_values, content):
                part.fill(client)
        end(daemon)
        daemon.program = old.program
        daemon.start()
        with penstock.connect(daemon.endpoint) as client:
            assert client.status()["version"] == LAST
            arrays.check(client)
            large_values.check(client)
            content.go_on(client)
