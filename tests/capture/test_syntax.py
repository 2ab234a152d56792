"""The digest of a module's syntax ignores only what cannot change its behaviour."""

import pytest

from penstock.capture.code.syntax import digest_syntax

SOURCE = b"import os\ndef rate(x=0): return f'{x!r}' + 'a'\n"


def test_comments_layout_and_the_main_block_do_not_count():
    edited = b'import os  # why\n\ndef rate(x = 0):\n  return (f"{x!r}" + "a")\nif __name__ == \'__main__\': rate()'
    assert digest_syntax(edited) == digest_syntax(SOURCE)


@pytest.mark.parametrize("default", [b"1", b"0.0", b"False", b"None", b"''", b"b''", b"[]", b"()", b"("])
def test_another_constant_counts(default):
    assert digest_syntax(SOURCE.replace(b"0", default)) != digest_syntax(SOURCE)


def test_the_digest_is_the_same_on_every_python():
    assert digest_syntax(SOURCE) == "3b09f5c760f8ce59079e570d249df390"
