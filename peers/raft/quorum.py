"""Computes majorities of the voters. A test compares these functions with a brute-force count."""

from collections.abc import Mapping, Sequence


def size(voters: Sequence[int]) -> int:
    """Return how many voters form a majority."""
    return len(voters) // 2 + 1


def find_majority_value(voters: Sequence[int], numbers: Mapping[int, int]) -> int:
    """Return the highest value that a majority of the voters has reached or exceeded.

    `numbers` maps each voter to its value, such as a log index. A missing voter counts as 0.
    """
    if not voters:
        return 0
    ordered = sorted([numbers.get(voter, 0) for voter in voters], reverse=True)
    return ordered[size(voters) - 1]


def decide_vote(voters: Sequence[int], votes: Mapping[int, bool]) -> bool | None:
    """Return True if a majority agreed, False if a majority is impossible, and None if the vote is undecided."""
    granted = sum(1 for voter in voters if votes.get(voter) is True)
    refused = sum(1 for voter in voters if votes.get(voter) is False)
    if granted >= size(voters):
        return True
    return False if refused > len(voters) - size(voters) else None
