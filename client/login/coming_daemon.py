"""Makes `connect` fail at once if its broker will be started later by this same process.

Some commands import the user's code before they start the broker. If that code connects on import, it could never get
an answer, so it gets an error instead of waiting.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from ...common.errors import Timeout

_future_endpoints: set[str] = set()
_LOOPBACK = "127.0.0.1"


@contextmanager
def starts_after(listen: Sequence[str]) -> Iterator[None]:
    """Declare that the broker at the `listen` endpoints starts only after the `with` block."""
    _future_endpoints.update(map(_normalize_endpoint, listen))
    try:
        yield
    finally:
        _future_endpoints.clear()


def refuse_unstarted_broker(endpoints: Sequence[str]) -> None:
    """Raise Timeout if all these endpoints belong to a broker that this process will start later."""
    if _future_endpoints and _future_endpoints.issuperset(map(_normalize_endpoint, endpoints)):
        raise Timeout(f"the broker at {' '.join(endpoints)} starts only after this import")


def _normalize_endpoint(endpoint: str) -> str:
    """Normalize the different names of the local host in an endpoint."""
    return endpoint.replace("//localhost:", f"//{_LOOPBACK}:").replace("//0.0.0.0:", f"//{_LOOPBACK}:")
