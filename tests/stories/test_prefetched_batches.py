"""A prefetched batch loses no input and repeats no POST, whichever process is killed."""

import json
import subprocess
import sys
import threading
from collections import Counter
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from akshi_mesh.client.batch.runner import PREFETCH_NOTE_INPUTS
from akshi_mesh.features.node import operations as node_api
from sandbox.agents.prefetch import AHEAD_MAX
from testnet.processes import COMMAND, NodeProcess
from tests.forks import Fork
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

SIZE = 72
# An input waits at the gate before it acts, so no POST is in flight when the member is killed.
CLERK = """
import akshi

def answer(task):
    try:
        akshi.http.fetch("URL/" + task.text)
    except akshi.Fault:
        pass  # the member was killed during this call, which is then not repeated
    akshi.http.fetch("URL/" + task.text, method="POST", body=b"order")
    return "done " + task.text
"""
# On a busy machine no task is short, and results would be stored before the kill.
PATIENT_MEMBER = (
    "import runpy; from sandbox.agents import prefetch, result_batches;"
    "prefetch.AHEAD_S = result_batches.SHORT_DELAY_S = 600.0;"
    "runpy.run_module('akshi_mesh', run_name='__main__')"
)


class OrderServer(ThreadingHTTPServer):
    """Counts each input's POSTs. A GET for the input `gate` or a later one waits."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _OrderHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.posts = Counter()
        self.gate = 0
        self.highest = -1  # of the inputs that reached the gate; a window runs in any order
        self.moved = threading.Condition()

    def move_gate(self, number):
        with self.moved:
            self.gate = number
            self.moved.notify_all()

    def handle_error(self, *_):
        pass  # a killed member closes its connection


class _OrderHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        number = int(self.path[1:])
        with self.server.moved:
            self.server.highest = max(self.server.highest, number)
            self.server.moved.wait_for(lambda: number < self.server.gate)
        self._respond()

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.server.posts[int(self.path[1:])] += 1
        self._respond()

    def _respond(self):
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@contextmanager
def running_pool():
    """Yield the server, a sender, and the only member of its pool `@gpu`."""
    with OrderServer() as server, world.directory() as folder:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        source = folder / "clerk" / "clerk.py"
        source.parent.mkdir()
        source.write_text(CLERK.replace("URL", server.url))
        config = world.agent("clerk", source, limits="workers = 1\nwall_clock_s = 600")
        sender = world.node(folder, "desk")
        member = world.node(folder, "worker", config, process=NodeProcess)
        member.process.command = (sys.executable, "-c", PATIENT_MEMBER)
        try:
            with world.running(sender, member):
                member.must("agents", "allow", "clerk", f"http_fetch:private {server.url}")
                member.must(
                    "trust", "add", sender.did, "--allow", "a2a:clerk", "--cap", "http_fetch"
                )
                sender.must("trust", "add", member.did, "--address", member.address, "--tag", "gpu")
                yield server, sender, member
        finally:
            server.move_gate(SIZE)
            server.shutdown()


def test_each_input_acts_once_through_kills_of_command_sender_and_member(tmp_path):
    inputs = tmp_path / "inputs.txt"
    inputs.write_text("".join(f"{number}\n" for number in range(SIZE)))
    output = tmp_path / "results.jsonl"
    with running_pool() as (server, sender, member):
        arguments = ["task", "map", "@gpu/clerk", str(inputs), "--output", str(output)]
        arguments += ["--home", str(sender.home), "--jobs", "16", "--prefetch"]

        def assigned():
            (pool,) = sender.process.client.call(node_api.status)["pools"]
            return pool["assigned"]

        @contextmanager
        def running_until(number):
            """Run the command until the member holds a full window, and kill it afterwards."""
            server.move_gate(number)
            command = Fork([*COMMAND, *arguments], stderr=subprocess.PIPE, text=True)
            try:
                world.wait_until(lambda: server.highest >= number or command.poll(), "the gate")
                assert command.poll() is None, output.read_text()
                world.wait_until(lambda: assigned() >= AHEAD_MAX, "prefetched tasks")
                yield
            finally:
                command.kill()
                command.communicate()

        with running_until(20):
            pass
        with running_until(36):
            sender.process.kill()
        server.move_gate(60)
        sender.start()
        with running_until(60):
            address = member.address
            member.process.kill()
        server.move_gate(SIZE)
        member.start(listen=address)
        sender.must(*arguments[:6], "--prefetch")
        results = [json.loads(line)["text"] for line in output.read_text().splitlines()]
        assert results == [f"done {number}" for number in range(SIZE)]
        assert server.posts == Counter(range(SIZE))
        check_that_a_long_batch_suggests_prefetching(sender, tmp_path)


def check_that_a_long_batch_suggests_prefetching(sender, folder):
    inputs = folder / "long.txt"
    inputs.write_text("0\n" * 2 * PREFETCH_NOTE_INPUTS)
    arguments = ["task", "map", "@gpu/clerk", str(inputs), "--output", str(folder / "long.jsonl")]
    arguments += ["--home", str(sender.home)]
    command = Fork([*COMMAND, *arguments], stderr=subprocess.PIPE, text=True)
    try:
        assert any("note" in line and "--prefetch" in line for line in command.stderr)
    finally:
        command.kill()
        command.communicate()
