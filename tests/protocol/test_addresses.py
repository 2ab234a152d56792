"""Addresses and tokens as texts, and the keys of passwords."""

import zlib
from base64 import urlsafe_b64encode
from typing import Any

import msgpack
import pytest

from penstock.client.connection.credentials import Credentials
from penstock.common.errors import InvalidArgument
from penstock.common.sockets.curve import new_keys
from penstock.protocol.users import passwords
from penstock.protocol.users.addresses import Address, Token
from penstock.protocol.users.passwords import check_password, password_keys

KEYS = new_keys()
ADDRESS = Address("ab" * 16, {"tcp://host:7470": KEYS.public}, 7)
TOKEN = Token(ADDRESS, KEYS.secret, "ana", 1_700_000_000_000, True)


def test_a_text_has_all_of_an_address_and_of_a_token() -> None:
    assert str(ADDRESS).startswith("penstock1:")
    assert Address.parse(f" {ADDRESS}\n") == ADDRESS
    assert str(TOKEN).startswith("pstk1_")
    assert Token.parse(str(TOKEN)) == TOKEN


def test_a_changed_character_is_noticed_wherever_it_is() -> None:
    text = str(TOKEN)
    for at in range(len("pstk1_"), len(text)):
        wrong = text[:at] + ("A" if text[at] != "A" else "B") + text[at + 1 :]
        with pytest.raises(InvalidArgument, match="this token is damaged: its checksum is wrong") as caught:
            Token.parse(wrong)
        assert wrong not in str(caught.value)


@pytest.mark.parametrize("text", ["", "pstk1_", "penstock1:", "penstock1:!", str(ADDRESS)[:-1], str(TOKEN)[:40]])
def test_a_part_of_a_text_is_refused(text: str) -> None:
    for kind in (Address, Token):
        with pytest.raises(InvalidArgument, match=r"damaged|is no"):
            kind.parse(text)


def text_of(prefix: str, content: Any) -> str:
    """As anybody can write it: the checksum is right, whatever is in it."""
    packed = content if type(content) is bytes else msgpack.packb(content)
    return prefix + urlsafe_b64encode(packed + zlib.crc32(packed).to_bytes(4)).rstrip(b"=").decode()


ODD = (
    None, -1, 2**63, 1.5, True, "", "x", "x" * 40, "#" * 40, "\u00e9" * 40, b"x", [], {}, [[]], [["a", "b", "c"]],
    [[[], KEYS.public]], [["tcp://host:7470", "short"]], [["host", KEYS.public]], msgpack.Timestamp(1), [1] * 1000,
)  # fmt: skip


def test_a_text_with_a_right_checksum_and_wrong_parts_is_refused_like_any_other() -> None:
    realm, nodes, index = ADDRESS
    fields = [realm, [*nodes.items()], index, *TOKEN[1:]]
    assert text_of("pstk1_", fields) == str(TOKEN)
    for kind, prefix, right in ((Address, "penstock1:", fields[:3]), (Token, "pstk1_", fields)):
        contents = [b"\xc1", b"\x91", b"\x91" * 2000, b"\xdd\x7f\xff\xff\xff", b"\x01\x01", b"\xa1\xff", *ODD]
        contents += [[*right[:at], odd, *right[at + 1 :]] for at in range(len(right)) for odd in ODD]
        refused = 0
        for content in contents:
            try:
                found = kind.parse(text_of(prefix, content))
            except InvalidArgument:
                refused += 1
            else:  # then it can be used
                assert kind.parse(str(found)) == found
                if isinstance(found, Token):
                    str(Credentials.of(found).refused("tcp://host:7470"))
        assert refused > len(contents) // 2
    with pytest.raises(InvalidArgument, match="this is no token"):
        Token.parse(None)  # type: ignore[arg-type]


def test_the_secret_of_a_token_is_not_shown() -> None:
    for holder in (TOKEN, KEYS, Credentials.of(TOKEN)):
        assert KEYS.secret not in repr(holder)


def test_the_key_of_a_password_depends_on_the_installation_the_user_and_the_password(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(passwords, "N", 2**10)  # the usual number makes each key cost half a second
    password = "caf\u00e9 caf\u00e9"
    keys = password_keys("ab", "ana", password)
    assert keys == password_keys("ab", "ana", "cafe\u0301 cafe\u0301")  # another way to type the same
    others = (("cd", "ana", password), ("ab", "bob", password), ("ab", "ana", "cafe cafe"))
    assert len({keys, *(password_keys(*other) for other in others)}) == 4


def test_a_password_has_twelve_characters() -> None:
    check_password("twelve chars")
    with pytest.raises(InvalidArgument, match="has 11 characters"):
        check_password("eleven char")
