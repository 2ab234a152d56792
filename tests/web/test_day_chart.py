"""The chart of a queue's last 24 hours, from the broker's counts to the drawing."""

from kit.world import Client, World

from penstock.broker.node.turn_context import Limits
from penstock.web.console.charts import day_chart_of

MINUTE_MS, HOUR_MS = 60_000, 3_600_000


def test_the_chart_has_the_last_day_although_nobody_was_looking() -> None:
    world = World(limits=Limits(session_timeout_ms=10**10))
    client = Client(world, "ana")
    assert client.do("create", name="q", kind="queue").ok

    def wait(ms: int) -> None:
        world.advance(MINUTE_MS)
        world.now_ms += ms
        world.advance(MINUTE_MS)

    assert client.append("q", *[b"x"] * 600).ok
    wait(20 * HOUR_MS)
    lease = client.pull("q", 120).ok["lease"]
    assert client.do("ack", lease=lease, ranges=[[0, 120]]).status == "ok"
    wait(HOUR_MS)
    rates = client.do("rates", name="q").ok
    assert [minute[1:] for minute in rates["minutes"]] == [(600, 0), (0, 120)]
    assert day_chart_of(rates).times[0] == "24 h ago"

    wait(10 * HOUR_MS)
    chart = day_chart_of(client.do("rates", name="q").ok)
    assert chart.text == "0 published and 0 finished per second now; peak 2.0", "the older and busier minute is gone"
