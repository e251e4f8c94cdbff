"""A real server in a coding agent's jail, and forwarded connections to it."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from akshi_mesh.features.forward import operations as forward
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from tests.promises.world import WAIT_S

PORT = 5173
# The shell returns once the port is open. The server continues in a child process.
# Like Vite, it binds only the first address of `localhost`, in whichever family that is.
ECHO_SERVER = f"""python3 -c '
import os, socket, socketserver
class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(65536):
            self.request.sendall(data)
socketserver.TCPServer.address_family = socket.getaddrinfo("localhost", 0)[0][0]
socketserver.TCPServer.request_queue_size = 256
server = socketserver.ThreadingTCPServer(("localhost", {PORT}), Echo)
if not os.fork():
    server.serve_forever()
' >/dev/null 2>&1"""


def pair(server, laptop, address=None):
    """Make the `NodeProcess` `laptop` an own device of `server`."""
    rights = {"allow": ["a2a:*"], "caps": ["filesystem"], "approves": True}
    server.client.call(trust.add, laptop.did, name="laptop", **rights)
    laptop.client.call(trust.add, server.did, name="server", address=address)


def run_in_jail(laptop, command, conversation="fix"):
    client = laptop.client
    task = client.call(tasks.send, "server/coder", f"sh {command}", context_id=conversation)
    task = client.call(tasks.wait, task["id"], wait_s=3 * WAIT_S)
    assert task["state"] == "TASK_STATE_COMPLETED", task
    return task["text"]


@contextmanager
def forwarding(node, target="server/coder", conversation="fix", port=PORT, local_port=0):
    """Yield the local port and the later events of a forward."""
    events = node.client.call(forward.open_, target, conversation, port, local_port=local_port)
    with closing(events):
        yield next(events).local_port, events


def connect(port, host="127.0.0.1"):
    return socket.create_connection((host, port), timeout=WAIT_S)


def assert_echoes(port, size_bytes=100, host="127.0.0.1"):
    """Send random data, half-close, and expect the same data and then EOF."""
    data = b"\0" + os.urandom(size_bytes)
    with connect(port, host) as client, client.makefile("rb") as file, ThreadPoolExecutor() as pool:
        echoed = pool.submit(file.read)
        client.sendall(data)
        client.shutdown(socket.SHUT_WR)
        assert echoed.result() == data
