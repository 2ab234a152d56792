"""Texts as people's programs save them, and JSON as people write it."""

import io
from typing import Any

import pytest

from penstock.cli.common.json_text import LEVELS_MAX, parse_json, parse_value
from penstock.common.errors import InvalidArgument
from penstock.common.text.decoding import byte_lines, text_lines, text_of

PAIRS = 400  # as deep as Python reads without a higher limit, which the command line sets
TEXT = "Köln €\nzwei 😀\n"
AS_SAVED = {
    "plain": TEXT.encode(),
    "mark": TEXT.encode("utf-8-sig"),
    "PowerShell 5": TEXT.encode("utf-16"),
    "big-endian": b"\xfe\xff" + TEXT.encode("utf-16-be"),
    "Windows": TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
    "Windows, UTF-16": TEXT.replace("\n", "\r\n").encode("utf-16"),
    "without the last line end": TEXT.rstrip("\n").encode("utf-16"),
}


@pytest.mark.parametrize("data", AS_SAVED.values(), ids=[*AS_SAVED])
def test_a_text_is_the_same_however_it_was_saved(data: bytes) -> None:
    assert text_of(data, "it").split() == TEXT.split()
    assert [*text_lines(io.BytesIO(data))] == ["Köln €", "zwei 😀"]
    assert [*byte_lines(io.BytesIO(data))] == ["Köln €".encode(), "zwei 😀".encode()]


def test_files_that_were_put_together_have_a_mark_in_the_middle() -> None:
    assert [*text_lines(io.BytesIO("a\n".encode("utf-8-sig") * 2))] == ["a", "a"]


@pytest.mark.slow
def test_many_lines_in_utf_16_are_read_in_parts() -> None:
    lines = [f"{number} ċ" for number in range(50_000)]  # its second byte is that of a line break
    assert [*text_lines(io.BytesIO("\n".join(lines).encode("utf-16")))] == lines


@pytest.mark.parametrize(
    ("data", "said"),
    [
        ("ja\nKöln\n".encode("latin-1"), "line 2: the byte 0xf6 is no UTF-8"),
        (b"\xef\xbb\xbf" + "ja\nKöln\n".encode("latin-1"), "line 2: the byte 0xf6 is no UTF-8"),
        ("ja\nnein\n".encode("utf-16-le"), "line 1: there are null bytes"),
        ("ja\nnein\n".encode("utf-16")[:-1], "damaged, perhaps cut off"),
    ],
)
def test_another_encoding_is_refused_with_its_line(data: bytes, said: str) -> None:
    with pytest.raises(InvalidArgument, match=f"^notes.*{said}") as refusal:
        text_of(data, "notes")
    assert "UTF-8" in refusal.value.hint
    with pytest.raises(InvalidArgument, match=f"^stdin.*{said}"):
        list(text_lines(io.BytesIO(data)))


def test_lines_that_are_no_text_stay_as_they_are_in_a_message() -> None:
    assert [*byte_lines(io.BytesIO(b"\xff\x00\nb"))] == [b"\xff\x00", b"b"]


@pytest.mark.parametrize("text", ["10.0.0.1", "[draft] call back", "[draft]", "{name}", "it's", "", "x, y", "True"])
def test_what_is_no_json_is_a_text(text: str) -> None:
    assert parse_value(text, "VALUE", "add --text") == text


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("{'city': 'Berlin'}", '{"city": "Berlin"}'),
        ('{"city": "Berlin",}', '{"city": "Berlin"}'),
        ("{“city”: “Berlin”}", '{"city": "Berlin"}'),
        ("{city: Berlin}", '{"city": "Berlin"}'),  # the shell of Windows has taken the quotation marks
        ("{'open': True, 'by': None}", '{"open": true, "by": null}'),
        ("['it\\'s', 2,]", '["it\'s", 2]'),
        ("[1, 2, ]", "[1, 2]"),
        ("'Berlin'", '"Berlin"'),
    ],
)
def test_what_is_nearly_json_is_refused_with_what_was_meant(text: str, meant: str) -> None:
    with pytest.raises(InvalidArgument, match="VALUE is not JSON") as refusal:
        parse_value(text, "VALUE", "add --text")
    assert refusal.value.hint == f"did you mean {meant}? add --text"


@pytest.mark.parametrize("text", ['{"a": 1', '{"a" 1}', '["a", "b"', "{url: http://lab.example}", '[{"a": 1}'])
def test_json_that_nobody_can_mend_is_refused_too(text: str) -> None:
    with pytest.raises(InvalidArgument, match="VALUE is not JSON"):
        parse_value(text, "VALUE", "add --text")


@pytest.mark.parametrize("levels", [LEVELS_MAX + 1, 5_000, 100_000])
@pytest.mark.parametrize("read", [parse_json, lambda text, name: parse_value(text, name, "")])
def test_json_that_is_nested_too_deep_is_refused(levels: int, read: Any) -> None:
    with pytest.raises(InvalidArgument, match=f"line 3 is nested more than {LEVELS_MAX} levels deep"):
        read("[" * levels + "]" * levels, "line 3")


def test_json_may_be_deep() -> None:
    value = parse_json('{"a":[' * (PAIRS) + "]}" * (PAIRS), "it")
    for _ in range(PAIRS - 1):
        value = value["a"][0]
    assert value == {"a": []}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_carriage_return_ends_a_line_only_in_a_file_without_line_feeds(encoding: str) -> None:
    assert [*text_lines(io.BytesIO("a\r\rb\r".encode(encoding)))] == ["a", "", "b"]
    assert [*text_lines(io.BytesIO("tr -d '\r'\nb\rc".encode(encoding)))] == ["tr -d '\r'", "b\rc"]
