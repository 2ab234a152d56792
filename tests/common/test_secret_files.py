"""Who may read a file with a secret."""

import os

import pytest

from penstock.common.text.secret_files import mode_if_open


@pytest.mark.parametrize(
    ("owner", "mode", "refused"),
    [
        (1000, 0o600, None),
        (1000, 0o400, None),
        (1000, 0o640, "0640"),
        (1000, 0o604, "0604"),
        (0, 0o440, None),  # a secret of Kubernetes, with fsGroup
        (0, 0o640, None),
        (0, 0o660, "0660"),
        (0, 0o444, "0444"),
    ],
)
def test_a_secret_is_for_its_owner_and_one_of_root_also_for_the_group(
    owner: int, mode: int, refused: str | None
) -> None:
    assert mode_if_open(os.stat_result((0o100000 | mode, 0, 0, 0, owner, 0, 0, 0, 0, 0))) == refused
