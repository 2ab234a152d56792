"""What works with a released version, by names, works today: the lists of the releases against the present package.

decisions/0046 says what a promise is, and how one is given up.
"""

import hashlib
import tomllib
from collections.abc import Mapping
from functools import cache

import pytest
from upgrade.old_release import RELEASES

from .comparison import Break, Surface, breaks
from .generate import ANSWERS, CODE, FOLDER, KINDS, NEW_CODE, read, surface_of
from .lists import NAMES, read_lists, write_lists

GIVEN_UP = FOLDER / "given_up.toml"
WHAT_TO_DO = f"""
Programs of users still name this. Let it work again: as an alias, a default, or an additional key. If that harms newer
programs, give it up in {GIVEN_UP.name}, with what replaces it and the reason: see
docs/internals/decisions/0046-promises.md."""
LISTS = {  # the SHA-256 of each, since the list of a release never changes
    "preview": "3def3a8135a86ec2ef8f191fdfe37b641dfb8838980ea700273590af9df200ad",
    "0.1.0": "6d8e9862b8d01144befbf45ff21c250df0f39bf87b8be374690f1430a04b4ada",
    "0.2.0": "89cac3dfb0dfd45e3905517c23e501dfa3a03f4656a2c33872526f9d7de89592",
    "0.3.0": "fd978e6eb821173c0040969c1298b3715cb1093c4aee0b28bd98f9a6231dd91a",
    "0.4.0": "054b5ba0d26861a722e5b69dd88d41755d6e8a905243c4edb1bf5c30e5e5aac8",
    "0.5.0": "9dcd5c332f3e1f77b7f3ff8ec225b5e15b7d6d5b72a330776badeebeb0d6c68f",
    "0.6.0": "32efa21ff0ecb00f2ee9971ce3324e9038f5ec087b10691ed9efccfd9f553873",
    "0.7.0": "c3f4e6c590eca9eaed43a660e08f1fb66fcd005948a58e09bf1030197acccb62",
    "0.8.0": "bb170edc0b070b13df1aa1e0f8eb6009558e64a2e3aea3be4413e4c1e4557d6f",
    "0.9.0": "6863ccecc183ad87e4a85aeb23baaed9c0c0c2d6cb6b58376209b0ba26cf1eaf",
    "0.10.0": "e332e5617fa8904a6f274c89a29cea0650127a8dcd44de49278b3157a4a758b0",
}


@cache
def releases(part: str) -> dict[str, Surface]:
    """From the oldest to the newest."""
    lists = read_lists()
    return {name: read(lists[name], part) for name in RELEASES}


def given_up(part: str) -> set[str]:
    entries = tomllib.loads(GIVEN_UP.read_text(encoding="utf-8"))["given_up"]
    assert all(entry["instead"] and entry["reason"] for entry in entries)
    return {line for entry in entries for line in entry["lines"] if line.startswith(KINDS[part])}


def check(part: str) -> None:
    found = {str(each): each for each in breaks(releases(part), read(surface_of(part), part))}
    allowed = given_up(part)
    lost = [f"{line}   (release {each.release})" for line, each in sorted(found.items()) if line not in allowed]
    assert not lost, "\n".join(["Gone or changed:", *lost, WHAT_TO_DO])
    stale = sorted(allowed - found.keys())
    assert not stale, "\n".join([f"These work, so take them out of {GIVEN_UP.name}:", *stale])


@pytest.mark.slow
def test_all_names_of_the_releases_are_there() -> None:
    check(CODE)


@pytest.mark.slow
def test_all_answers_have_the_keys_of_the_releases() -> None:
    check(ANSWERS)


@pytest.mark.slow
def test_the_list_of_a_new_release_does_not_follow_internal_attributes() -> None:
    subjects = read(surface_of(NEW_CODE), CODE)
    assert "python BaseConnection.stands" in releases(CODE)["0.9.0"]  # `Producer.connection` leads to this class.
    assert "python BaseConnection.stands" not in subjects
    assert {"python Producer.connection", "python Receipt.wait"} <= subjects.keys()


def test_the_list_of_a_release_never_changes() -> None:
    texts = {name: "\n".join(lines) + "\n" for name, lines in read_lists().items()}
    assert {name: hashlib.sha256(texts[name].encode()).hexdigest() for name in RELEASES} == LISTS


def test_each_name_is_stored_once(tmp_path) -> None:
    lines = [line for line in NAMES.read_text(encoding="utf-8").splitlines() if line]
    assert len(lines) == len(set(lines))
    lists = read_lists()
    write_lists({name: lists[name] for name in RELEASES}, tmp_path / "names.txt")
    assert (tmp_path / "names.txt").read_bytes() == NAMES.read_bytes()


# -- the comparison itself ---------------------------------------------------------------------------------------------


def broken(today: Mapping[str, tuple[str, ...]], **older: Surface) -> set[Break]:
    """By a last release that is the real one."""
    return set(breaks({**older, "last": last()}, today))


def last() -> dict[str, tuple[str, ...]]:
    newest = [*RELEASES][-1]
    return {**releases(CODE)[newest], **releases(ANSWERS)[newest]}


@pytest.mark.slow
def test_additions_need_nothing() -> None:
    more = {
        "python Client.new": ("function",),
        "python Client.new(name)": ("keyword", "position 1", "required"),  # of a new function
        "python Client.create_queue(more)": ("keyword", "default None"),
        "command queue create --more": ("value",),
    }
    assert not broken(last() | more)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("python Client.create_queue(name)", "python Client.create_queue(queue)"),
        ("python connect(retry_for)", "python connect(patience)"),
        ("command job list --status", "command job list --state"),
        ("json job list .submitter", "json job list .client"),
        ("setting limits.max_batch", "setting limits.batch_max"),
        ("metrics penstock_up", "metrics penstock_alive"),
    ],
)
def test_a_new_name_is_noticed(old: str, new: str) -> None:
    today = last()
    today[new] = tuple(trait for trait in today.pop(old) if trait != "required")
    assert broken(today) == {Break(old, "", "last")}


def test_all_of_a_lost_command_is_told_in_one_line() -> None:
    today = {subject: traits for subject, traits in last().items() if not subject.startswith("command job list")}
    assert broken(today) == {Break("command job list", "", "last")}


@pytest.mark.parametrize(
    ("subject", "traits", "lost"),
    [
        ("command queue create --rate", ("value", "required"), "is required now"),
        ("command queue create --another", ("value", "required"), "is required now"),
        ("python Client.create_queue(another)", ("keyword", "required"), "is required now"),
        ("operation create another", ("required",), "is required now"),
        ("setting limits.max_batch", ("default 5",), "default 100000"),
        ("exit code NotFound", ("4",), "3"),
        ("run queue show nobody", ("exit 4",), "exit 3"),
    ],
)
def test_what_is_required_now_or_has_another_default_is_noticed(
    subject: str, traits: tuple[str, ...], lost: str
) -> None:
    assert broken(last() | {subject: traits}) == {Break(subject, lost, "last")}


@pytest.mark.slow
def test_where_releases_differ_the_newest_meaning_stays() -> None:
    older: Surface = {"setting limits.max_batch": ("default 7",), "python Client.gone": ("function",)}
    assert broken(last(), older=older) == {Break("python Client.gone", "", "older")}
