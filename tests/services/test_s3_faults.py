"""No kill makes boto3 repeat a PUT, although boto3 retries by itself. The S3 server is a mock."""

import json
import os
import signal
import threading

import pytest

from akshi_mesh.features.task.operations import send, wait
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.services.s3_user import S3User, runners_of

pytestmark = pytest.mark.slow("services")


class Bucket(QuietHandler):
    """Answers every request, except that it hangs up on the first one whose method is `held`."""

    def answer(self):
        server = self.server
        self.read_body()
        server.methods.append(self.command)
        if server.held == self.command:
            server.held = ""
            server.has_arrived.set()
            server.may_hang_up.wait()
            return
        body = b"<ListBucketResult/>" if "?" in self.path else b""
        self.send_body(200, body, headers={"ETag": "1"})

    do_GET = do_PUT = answer


@pytest.fixture(scope="module")
def server():
    with LoopbackServer(Bucket) as server:
        server.methods = []
        server.held = ""
        yield server


@pytest.fixture(scope="module")
def user(server):
    with world.directory() as folder:
        node = world.node(folder, "node")
        with world.running(node):
            user = S3User.create(node, folder, "boto3\n")
            url = server.url
            assert user.allow("s3://prices/2027/", url, "--write").code == 0
            yield user


def kill_node(node):
    os.kill(node.pid, signal.SIGKILL)
    node.start()


def kill_agent(node):
    os.kill(runners_of(node)[0], signal.SIGKILL)


def lose_connection(node):
    """The server hangs up, which boto3 would retry outside the jail."""


@pytest.mark.parametrize("held", ["PUT", "GET"], ids=["during", "after"])
@pytest.mark.parametrize("interrupt", [kill_node, kill_agent, lose_connection])
def test_put_is_sent_once(user, server, interrupt, held):
    server.methods = []
    server.has_arrived = threading.Event()
    server.may_hang_up = threading.Event()
    server.held = held
    node = user.node
    try:
        task = node.process.client.call(send, "self/quoter", json.dumps(["put_and_get", "2027/a"]))
        assert server.has_arrived.wait(world.WAIT_S)
        interrupt(node)
    finally:
        server.may_hang_up.set()
    task = node.process.client.call(wait, task["id"], wait_s=world.WAIT_S)
    assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
    outcome = json.loads(node.process.client.text_of(task))
    if held == "PUT":
        assert outcome["error"]["Code"] == "OutcomeUnknown"
    else:  # boto3 retries the read
        assert outcome == {"result": ""}
    assert server.methods.count("PUT") == 1
    assert server.methods[-1] == held
