"""The names "." and ".." in paths."""

import pytest
from starlette.testclient import TestClient

import penstock
from penstock.web.paths import escape_path

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("path", "escaped"),
    [
        ("..", "~.."),
        ("./5-7", "~./5-7"),
        ("/topics/./groups/../seek", "/topics/~./groups/~../seek"),
        ("/topics/..?text=a/../b", "/topics/~..?text=a/../b"),
        ("/queues/.../a../..a/~..", "/queues/.../a../..a/~.."),
    ],
)
def test_only_whole_names_are_escaped(path: str, escaped: str) -> None:
    assert escape_path(path) == escaped


def test_the_key_of_a_row_is_not_unescaped(web: TestClient, client: penstock.Client) -> None:
    table = client.create_table("..")
    table.put("~.", "tilde")
    table.put(".", "dot")
    assert web.get("/v1/tables/~../rows/~.").json()["value"] == "tilde"
