"""The context in which a console page is rendered: the user, the URL and the page's state."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from fastapi import Request

from ...client.types.users import Identity
from ...common.errors import NotFound
from ...protocol.access import EVERYTHING
from ...protocol.operations import OPERATIONS
from ..paths import escape_path
from ..settings import Settings
from .sampler import Sampler
from .templates import query_text


class View:
    """One open page in one browser. `args` holds the query arguments, and `state` persists between refreshes."""

    def __init__(self, request: Request, sampler: Sampler, identity: Identity) -> None:
        self.sampler = sampler
        self.client = sampler.client
        self.identity = identity
        self.root: str = request.scope.get("root_path", "")
        self.path = escape_path(request.url.path.removeprefix(self.root))
        self.settings: Settings = request.app.state.settings
        self.args = dict(request.query_params)
        self.state: dict[str, Any] = {}

    def arg(self, name: str, default: str = "") -> str:
        """Return a query argument without surrounding whitespace."""
        return self.args.get(name, default).strip()

    def number(self, name: str) -> int:
        """Return a query argument as a non-negative integer, or 0 if it is missing or invalid."""
        text = self.arg(name)
        return int(text) if text.isascii() and text.isdecimal() and len(text) < 16 else 0

    def link(self, **changes: Any) -> str:
        """Return this page's URL with some query arguments changed. A value of None removes an argument.

        On a page with a paginated list, the URL shows the first rows, unless `changes` includes `start` or `after`.
        """
        args = self.args if "start" in changes or "after" in changes else self._without(("start", "after"))
        return f"{self.root}{self.path}{query_text({**args, **changes})}"

    def hidden(self, *others: str) -> dict[str, str]:
        """Return the query arguments that a form must repeat as hidden fields. `others` are the form's own fields."""
        return self._without((*others, "start", "after"))

    def _without(self, names: Iterable[str]) -> dict[str, str]:
        return {name: value for name, value in self.args.items() if name not in names}

    def get_or_create[T](self, name: str, make: Callable[[], T]) -> T:
        """Call `make` the first time, and reuse its result for as long as this page stays open.

        Pages use this, for example, to keep their rows in the same order from one refresh to the next.
        """
        if name not in self.state:
            self.state[name] = make()
        value: T = self.state[name]
        return value

    async def fetch_once[T](self, name: str, fetch: Callable[[], Awaitable[T]]) -> T:
        """Await `fetch` the first time, and reuse its answer for as long as this page stays open."""
        if name not in self.state:
            self.state[name] = await fetch()
        value: T = self.state[name]
        return value

    async def describe_as(self, name: str, kind: str) -> Any:
        """Describe the queue, topic or table `name`. Raise NotFound if it does not exist or its type is not `kind`."""
        info = await self.sampler.fetch_cached(("describe", name), lambda: self.client.describe(name))
        if info.kind != kind:
            raise NotFound(f"{name} is a {info.kind}, not a {kind}", f"it is at /{info.kind}s/{escape_path(name)}")
        return info

    @property
    def has_users(self) -> bool:
        """Whether the broker has users. If it has none, anyone with the console's access key can do everything."""
        return self.identity.kind is not None

    def may(self, operation: str, name: str = EVERYTHING) -> bool:
        """Return whether the user may perform a protocol operation on the queue, topic or table `name`.

        Pages use this only to hide buttons that would not work. The broker enforces the permissions.
        """
        rule = OPERATIONS[operation].rule
        # Any one of these rights is enough. `rule.own` is the right that suffices for the user's own objects.
        sufficient_rights = rule.rights | ({rule.own} if rule.own else set())
        return not sufficient_rights or self.identity._has_any_right(sufficient_rights, name)
