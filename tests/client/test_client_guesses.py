"""The errors for calls that other libraries' clients have."""

import pytest

import penstock


@pytest.mark.parametrize("kind", [penstock.Client, penstock.AsyncClient])
@pytest.mark.parametrize(("guess", "right"), [("publish", "producer"), ("subscribe", "consumer")])
def test_a_guessed_method_names_the_right_call(kind: type, guess: str, right: str) -> None:
    with pytest.raises(AttributeError, match=rf"client\.{right}\("):
        getattr(object.__new__(kind), guess)
    assert not hasattr(kind, guess)
