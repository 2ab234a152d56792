"""The jobs that the pool holds."""

from penstock.compute.dispatch.in_flight import Group, InFlightJobs


def test_a_batch_is_settled_in_parts() -> None:
    in_flight = InFlightJobs()
    batch = in_flight.add(Group("q", "t", ["a", "b", "c"]))
    assert in_flight.settle(batch, 1, 2) == ["b", "c"]
    assert (in_flight.count, in_flight.holds(batch, 0), in_flight.holds(batch, 1)) == (1, True, False)
    assert in_flight.settle(batch, 0, 1) == ["a"]
    assert (in_flight.count, in_flight.holds(batch, 0)) == (0, False)


def test_it_knows_which_jobs_are_left() -> None:
    in_flight = InFlightJobs()
    batch = in_flight.add(Group("q", "t", [*"abcdef"]))
    in_flight.settle(batch, 2, 1)
    assert in_flight.find_unfinished(batch, 0, 5) == [(0, 2), (3, 2)]
    assert in_flight.find_unfinished(batch, 2, 1) == in_flight.find_unfinished(7, 0, 1) == []
    assert in_flight.take_all() == [["a", "b"], ["d", "e", "f"]]
    assert in_flight.count == 0


def test_batch_numbers_are_never_used_twice() -> None:
    in_flight = InFlightJobs()
    first = in_flight.add(Group("q", "t", ["a"]))
    in_flight.take_all()
    assert in_flight.add(Group("q", "t", ["a"])) != first
