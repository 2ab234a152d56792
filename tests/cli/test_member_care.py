"""A node revokes the invitation when its cluster is complete. `tests/faults/test_joining.py` has real clusters."""

from unittest.mock import Mock

import pytest

import penstock
from penstock.cli.local import member_care


def test_the_invitation_is_revoked_although_the_first_attempt_times_out(tmp_path, monkeypatch):
    monkeypatch.setattr(member_care.MemberCare, "_run", Mock())
    monkeypatch.setattr(member_care, "save_login", Mock())
    config, client, token = Mock(), Mock(), Mock()
    config.node.data, config.cluster.listen, token.name = tmp_path, "tcp://127.0.0.1:7471", "invitation"
    client.cluster().members = [Mock(voter=True, connected=False)] * 3
    token.user, client.users.tokens.return_value = "ana", [token]
    client.users.list.return_value = [penstock.UserInfo("ana", ("admin",), False)]
    client.users.revoke_token.side_effect = [penstock.Timeout("an election is under way"), True]
    (file := tmp_path / "invitation").touch()
    care = member_care.MemberCare(config, tmp_path / "key", is_founding=False)
    with pytest.raises(penstock.Timeout):
        care._update_tokens(client)
    for _ in range(2):  # The second look must spare an invitation that the user has created since.
        care._update_tokens(client)
        assert (client.users.revoke_token.call_count, file.exists()) == (2, False)


def test_the_tokens_of_nodes_belong_to_an_admin_who_still_exists():
    client, token = Mock(), Mock(user="ben")
    token.name, client.users.tokens.return_value = "penstock-node-2", [token]
    roles = {"admin": ("other",), "ben": ("admin",), "ana": ("admin",)}
    client.users.list.return_value = [penstock.UserInfo(name, it, False) for name, it in roles.items()]
    client.users.add_token.side_effect = penstock.Timeout("the test ends here")
    with pytest.raises(penstock.Timeout):
        member_care._replace_token(client, "penstock-node-2")
    client.users.revoke_token.assert_called_once_with("penstock-node-2", "ben")
    assert client.users.add_token.call_args.kwargs["user"] == "ana"
