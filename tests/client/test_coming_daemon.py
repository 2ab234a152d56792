"""Code that is imported before its broker starts."""

import pytest

from penstock.client.login.coming_daemon import refuse_unstarted_broker, starts_after
from penstock.common.errors import Timeout

HERE = "tcp://127.0.0.1:7470"


def test_only_who_needs_the_coming_daemon_is_refused() -> None:
    refuse_unstarted_broker([HERE])
    with starts_after(["tcp://0.0.0.0:7470"]):
        refuse_unstarted_broker(["tcp://127.0.0.1:7480"])
        refuse_unstarted_broker([HERE, "tcp://other:7470"])
        for endpoint in (HERE, "tcp://localhost:7470"):
            with pytest.raises(Timeout, match="starts only after this import"):
                refuse_unstarted_broker([endpoint])
    refuse_unstarted_broker([HERE])
