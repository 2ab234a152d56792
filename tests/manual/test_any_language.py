"""The client of examples/recipes.md does what docs/messaging/any-language.md shows, and does nothing twice."""

import runpy

import pytest
import zmq
from kit.examples import write_recipe
from kit.reader import Reader

import penstock
from penstock.cli.local.private_cluster import PrivateCluster
from penstock.cli.local.private_daemon import PrivateDaemon

pytestmark = pytest.mark.slow


def test_a_reader_can_follow_the_page_with_the_client(tmp_path):
    with Reader(tmp_path) as reader:
        write_recipe("tiny_client.py", tmp_path / "project")
        reader.follow("messaging/any-language.md")


@pytest.mark.long
def test_the_primary_dies_before_its_reply_to_each_request_is_read(tmp_path):
    path = write_recipe("tiny_client.py", tmp_path)
    doomed, killed = {"append", "pull", "ack"}, []

    class Unlucky(runpy.run_path(str(path))["Client"]):
        def exchange(self, header, *payload):
            reply = super().exchange(header, *payload)
            if header[0] not in doomed:
                return reply
            doomed.remove(header[0])
            if killed:
                killed[-1].start()
            killed.append(cluster.nodes[cluster.settle()])
            killed[-1].kill()
            return self.socket.recv_multipart()  # The client times out, as if the reply had been lost.

    # The lease has to survive if a slow node makes the client time out once more.
    with PrivateCluster(3, '[limits]\nreconnect_timeout = "50s"\n') as cluster:
        client = Unlucky(*cluster.endpoints)
        client.request("create", name="mail", kind="queue")
        assert client.request("pull", queue="mail", messages=1, wait_ms=2_500)[1] == [[], None]
        client.request("append", [[b"one", b"two"], None], queue="mail", count=2)
        delivery, (bodies, _) = client.request("pull", queue="mail", messages=1, lease_ms=600_000)
        client.request("ack", lease=delivery["lease"], ranges=[each[:2] for each in delivery["ranges"]])
        with pytest.raises(RuntimeError, match="NotFound"):
            client.request("describe", name="missing")
        client.request("bye")
        client.socket.close()
        with penstock.connect(cluster.endpoints) as control:
            mail = control.describe("mail")
    assert (len(killed), bodies, mail.done, mail.ready, mail.leased) == (3, [b"one"], 1, 1, 0)


@pytest.mark.long
def test_requests_after_ctrl_c_get_their_own_replies(tmp_path, monkeypatch):
    def interrupt(socket):
        monkeypatch.undo()
        raise KeyboardInterrupt

    path = write_recipe("tiny_client.py", tmp_path)
    with PrivateDaemon() as daemon:
        client = runpy.run_path(str(path))["Client"](daemon.endpoint)
        client.request("create", name="mail", kind="queue")
        for method in ("recv_multipart", "send_multipart"):
            monkeypatch.setattr(zmq.Socket, method, lambda socket, *_: interrupt(socket))
            with pytest.raises(KeyboardInterrupt):
                client.request("pull", queue="mail", messages=1)
            with pytest.raises(RuntimeError, match="NotFound"):
                client.request("append", [[b"x"], None], queue="absent", count=1)
            assert client.request("describe", name="mail")[0]["name"] == "mail"
        client.disconnect()


@pytest.mark.long
def test_a_token_logs_in(tmp_path):
    path = write_recipe("tiny_client.py", tmp_path)
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        address, password = ((daemon.data / name).read_text().strip() for name in ("address", "admin.login"))
        with penstock.connect(address, user="admin", password=password) as admin:
            token = admin.users.add_token("my-client")
        client = runpy.run_path(str(path))["Client"](token=str(token))
        assert client.request("whoami")[0]["user"] == "admin"
        client.disconnect()
