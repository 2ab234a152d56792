"""A stored login that cannot be used stops only the commands that need it."""

import errno
from unittest.mock import MagicMock

import pytest

import penstock
from penstock.cli.common.options import Options
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.relay import _find_endpoints
from penstock.client.connection.credentials import Credentials
from penstock.client.login import contexts
from penstock.client.login.keys import remember
from penstock.common.errors import InvalidArgument
from penstock.common.sockets.curve import new_keys
from penstock.protocol.users.addresses import Address, Token

from .conftest import Here

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def private_logins(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("PENSTOCK_ENDPOINT", raising=False)


@pytest.fixture(scope="module")
def secured():
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        yield daemon.endpoint


@pytest.fixture
def nobody():
    """An endpoint at which nothing listens."""
    ports = ReservedPorts()
    yield ports.endpoint()
    ports.close()


def store_login(endpoint, fault):
    keys = new_keys()
    contexts.save("lab", Token(Address("0" * 32, {endpoint: keys.public}), keys.secret, "ana"))
    assert contexts.load().current == "lab"
    file = contexts.path()
    if fault == "open":
        file.chmod(0o660)
    elif fault == "damaged":
        file.write_text("current = ")
    else:
        file.write_text('current = "gone"')


FAULTS = pytest.mark.parametrize("fault", ["open", "damaged", "dangling"])


@pytest.mark.long_except("open")
@FAULTS
def test_the_health_check_passes_with_a_warning(here: Here, secured, fault):
    store_login(secured, fault)
    done = here("health", "--endpoint", secured, "--timeout", "60s")
    assert (done.returncode, done.stdout) == (0, "ok\n")
    assert done.stderr.startswith("warning: the stored login is not used: ")


@FAULTS
def test_the_health_check_still_notices_that_the_broker_is_down(here: Here, nobody, fault):
    store_login(nobody, fault)
    done = here("health", "--endpoint", nobody, "--timeout", "100ms")
    assert (done.returncode, done.stdout) == (1, f"no broker answers at {nobody} within 0.1 s\n")


def test_the_health_check_and_the_relay_find_the_broker_in_a_login_that_others_can_read(here: Here, secured):
    store_login(secured, "open")
    assert Here("", here.monkeypatch, here.capfd).ok("health", "--timeout", "60s") == "ok\n"
    assert _find_endpoints(Options(), None) == (secured,)


@FAULTS
@pytest.mark.parametrize("command", ["health", "health --ready", "queue list", "metrics"])
def test_a_broker_without_users_can_be_used(here: Here, nobody, fault, command):
    store_login(nobody, fault)
    here.ok(*command.split(), "--timeout", "60s")


@pytest.mark.parametrize("command", ["health --ready", "health --all", "health --user ana", "queue list"])
def test_a_command_that_needs_the_login_says_what_is_wrong_with_it(here: Here, secured, command):
    store_login(secured, "open")
    done = here(*command.split(), "--endpoint", secured)
    assert done.returncode == 2
    assert "chmod 600" in done.stderr


def test_a_connection_that_learns_new_nodes_survives_a_read_only_login(nobody, monkeypatch):
    store_login(nobody, "open")
    contexts.path().chmod(0o600)
    credentials = Credentials.of(contexts.load().token("lab"), context="lab")
    connection = MagicMock(credentials=credentials)
    connection.session.known_nodes.members_index = 7
    connection.session.known_nodes.keys = credentials.token.address.nodes
    monkeypatch.setattr(contexts, "write_durably", MagicMock(side_effect=OSError(errno.EROFS, "Read-only")))
    remember(connection)
    contexts.write_durably.assert_called_once()


def test_an_invalid_option_is_still_an_error(here: Here, nobody):
    store_login(nobody, "open")
    assert here("health", "--endpoint", f"{nobody}/").returncode == 2


def test_a_broker_without_users_cannot_take_the_place_of_the_broker_of_the_login(daemon):
    store_login(daemon.endpoint, "open")
    with pytest.raises(InvalidArgument, match="can be read by others"):
        penstock.connect(daemon.endpoint)


def test_a_damaged_login_does_not_lead_to_the_default_broker(daemon, nobody, monkeypatch):
    monkeypatch.setattr("penstock.client.login.keys.DEFAULT_ENDPOINT", daemon.endpoint)
    store_login(nobody, "damaged")
    with pytest.raises(InvalidArgument, match="is damaged"):
        penstock.connect()


@pytest.mark.long
def test_a_private_broker_and_its_pool_work(nobody):
    store_login(nobody, "open")
    with penstock.Executor.local(max_workers=1) as executor:
        assert executor.submit(abs, -1).result(60) == 1
