"""What is listed and handed over before a user is deleted."""

from unittest.mock import MagicMock

from penstock.cli.common.leaving import Belongings, hand_over
from penstock.client.types.users import TokenInfo, UserInfo


def test_tokens_that_were_made_with_a_token_are_listed_and_handed_over_unless_they_have_expired() -> None:
    tokens = [
        TokenInfo("eve", "first", None, 0, None),
        TokenInfo("eve", "service", ("pull:mail",), 0, None, issuer="first"),
        TokenInfo("eve", "old job", None, 0, 1, issuer="first"),
    ]
    client = MagicMock()
    client.users.tokens = lambda user: [each for each in tokens if each.user == user]
    client.users.list.return_value = [UserInfo(name, (), False) for name in ("eve", "svc")]
    own = Belongings.fetch(client, "eve")
    assert [*own.format_lines()] == ["the token first for all that the user may", "the token service for pull:mail"]
    assert [*hand_over(client, own, "eve", "svc")] == ["first", "service"]
    client.users.add_token.assert_called_with("service", ("pull:mail",), None, "svc")
