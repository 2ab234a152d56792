"""The fixture `tab`, which runs a test in Chromium without users (slow), with users (long) and on three nodes (long).

    pytestmark = pytest.mark.slow

    def test_a_queue_is_shown(tab):
        tab.client.create_queue("render")   # `client` may do everything.
        page = tab.open("/queues")          # The browser is logged in as an admin.
        tab.fail_primary()                  # This does nothing unless there are three nodes.
        page.get_by_text("render").wait_for()
        if tab.has_users:
            tab.log_in_as("push:render")    # From here on, the browser has only this right.

The tests of a file share a real broker, so each test needs names of its own. Each test gets a new tab, and fails if
the console's script raises an error. Choose a variant with `-k no_users`, `-k with_users` or `-k three_nodes`.
"""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING

import pytest

import penstock
from penstock.cli.local.node_folder import KEY_FILE, node_token
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.web.settings import Settings

from ..conftest import KEY, PASSWORD, serving

if TYPE_CHECKING:
    from playwright.sync_api import Browser, Page

CHROMIUM = next(filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None)
ROOT = "/lab"  # All tests run behind a proxy that has put the console there.
REFRESH_S = 0.25
PHONE, SCREEN = 420, 1400
ADMIN = "ada"
MEMBERS = (f"member{number}" for number in count(1))
VARIANTS = (
    pytest.param("no_users", marks=pytest.mark.slow),
    pytest.param("with_users", marks=pytest.mark.long),
    pytest.param("three_nodes", marks=pytest.mark.long),
)


@dataclass(frozen=True)
class Site:
    """A console at `url`, and a client of its broker that may do everything."""

    url: str
    client: penstock.Client
    has_users: bool = False
    cluster: PrivateCluster | None = None


@dataclass
class Tab:
    """A tab of a browser. `faults` has the browser's complaints, which include responses with an error status."""

    page: Page
    url: str
    client: penstock.Client
    has_users: bool
    cluster: PrivateCluster | None
    faults: list[str] = field(default_factory=list)

    def open(self, path: str) -> Page:
        self.page.goto(self.url + path)
        return self.page

    def fail_primary(self) -> None:
        """Kill the primary, wait for the next one, and start the killed node again. Do nothing with a single node."""
        if self.cluster is not None:
            self.cluster.nodes[self.cluster.settle()].kill()
            self.cluster.settle()
            self.cluster.start()

    def log_in(self, user: str = ADMIN) -> None:
        """Log in as `user`, or follow the link with the key if the broker has no users."""
        if not self.has_users:
            self.open(f"/?key={KEY}")
            return
        page = self.open("/login")
        page.fill("[name=user]", user)
        page.fill("[name=password]", PASSWORD)
        page.get_by_role("button", name="Log in").click()
        page.wait_for_url(f"{self.url}/")

    def log_in_as(self, *grants: str) -> str:
        """Log in as a new member who has only `grants`, such as "push:render", and return the member's name."""
        assert self.has_users, "only a broker with users has members: check `tab.has_users` first"
        name = next(MEMBERS)
        self.client.users.set_role(name, grants)
        self.client.users.add(name, PASSWORD, [name])
        self.log_in(name)
        return name


@contextmanager
def serving_console(endpoints: tuple[str, ...], address: str | None = None) -> Iterator[str]:
    """Yield the URL of a console whose pages are refreshed much more often than usual."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (("INTERVAL_S", REFRESH_S), ("FRESH_S", 0), ("FIRST_SAMPLE_WAIT_S", 0)):
            patch.setattr(f"penstock.web.console.sampler.{name}", value)
        with serving(Settings(endpoints, address, key=KEY, root_path=ROOT)) as url:
            yield url


@contextmanager
def opening_tab(chromium: Browser, site: Site) -> Iterator[Tab]:
    """Yield a new tab that may do everything."""
    script_errors: list[str] = []
    with chromium.new_context(viewport={"width": SCREEN, "height": 900}, locale="en-GB") as context:
        tab = Tab(context.new_page(), site.url, site.client, site.has_users, site.cluster)
        tab.page.on("console", lambda message: tab.faults.append(message.text) if message.type == "error" else None)
        tab.page.on("pageerror", lambda error: script_errors.append(str(error)))
        tab.log_in()
        yield tab
    assert script_errors == []


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    sync_api = pytest.importorskip("playwright.sync_api", reason="`make check` installs playwright")
    if CHROMIUM is None:
        pytest.skip("there is no chromium on PATH: apt-get install chromium")
    with sync_api.sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])


@pytest.fixture(scope="module", params=VARIANTS)
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with ExitStack() as stack:
        if request.param == "no_users":
            endpoint = stack.enter_context(PrivateDaemon()).endpoint
            client = stack.enter_context(penstock.connect(endpoint))
            yield Site(stack.enter_context(serving_console((endpoint,))), client)
            return

        if request.param == "with_users":
            cluster = None
            daemon = stack.enter_context(PrivateDaemon("[security]\nauth = true\n"))
            token = node_token(daemon.data, daemon.data / KEY_FILE)
        else:
            cluster = stack.enter_context(PrivateCluster(3, "auth = true\n"))  # The nodes' files end with [security].
            daemon = cluster.nodes[cluster.settle()]
            token = node_token(daemon.data, daemon.folder / KEY_FILE)

        assert token is not None
        with penstock.connect(token=str(token)) as node:
            node.users.add(ADMIN, PASSWORD, ["admin"])
            admin_token = node.users.add_token("tests", user=ADMIN)
        client = stack.enter_context(penstock.connect(token=admin_token))
        yield Site(stack.enter_context(serving_console((), str(token.address))), client, True, cluster)


@pytest.fixture
def tab(chromium: Browser, site: Site) -> Iterator[Tab]:
    with opening_tab(chromium, site) as tab:
        yield tab
