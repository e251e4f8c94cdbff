"""What a batch repeats after its worker was killed or switched off."""

import json
import shlex
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.client import connect
from sync.tasks.messages import INTERRUPTED_CALL
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

AGENT = """
import akshi

def answer(task):
    method, path = (task.data or task.text).split()
    if method == "DELEGATE":
        return akshi.a2a.request("self/helper", f"POST {path}")
    return str(int(akshi.http.fetch(f"URL/{path}", method=method).text))
"""


class Shop(QuietHandler):
    """Mishandles the first request for each path."""

    def do_POST(self):
        self.server.seen[self.path] += 1
        is_first = self.server.seen[self.path] == 1
        if is_first and "hang" in self.path:
            self.rfile.read()
        elif not (is_first and "drop" in self.path):
            self.send_response(200)
            self.send_header("Content-Length", "1")
            self.end_headers()
            self.wfile.write(b"x" if is_first and "garble" in self.path else b"1")

    def do_GET(self):
        self.do_POST()


@pytest.fixture(scope="module")
def mesh():
    with world.directory() as directory, LoopbackServer(Shop) as shop:
        shop.seen = Counter()
        url = shop.url
        (source := directory / "clerk.py").write_text(AGENT.replace("URL", url))
        grants = {
            "capabilities": ["http_fetch", "a2a"],
            "peers": ["self/helper"],
            "settings": f'endpoints.allowed = ["private GET {url}/", "private POST {url}/"]\n'
            "approval = { http_fetch = false, a2a = false }",
        }
        config = "".join(world.agent(name, source, **grants) for name in ("clerk", "helper"))
        desk, worker = world.node(directory, "desk"), world.node(directory, "worker", config)
        with world.running(desk, worker):
            desk.trust(worker, address=False)
            worker.trust(desk, "a2a:clerk", "a2a:helper", caps=("http_fetch", "a2a"))
            yield SimpleNamespace(desk=desk, worker=worker, seen=shop.seen)


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(mesh, text, *options, output="out"):
    Path(f"{output}.txt").write_text(text)
    return mesh.desk.type("task", "map", "worker/clerk", f"{output}.txt", "-o", output, *options)


def code(output="out"):
    return json.loads(Path(output).read_text()).get("code")


def follow_hint(mesh, done):
    mesh.desk.must(*shlex.split(done.err.rpartition("akshi-node ")[2]))


def test_post_that_a_kill_interrupted_is_repeated_only_by_the_hint(mesh):
    with connect(home=mesh.desk.home) as client, ThreadPoolExecutor() as threads:
        posting = client.map("worker/clerk", ["POST hang"], state="out.state", retries=2)
        reading = client.map("worker/helper", ["GET hang-2"], state="read.state", retries=2)
        results = threads.map(list, [posting, reading])
        world.wait_until(lambda: mesh.seen["/hang"] and mesh.seen["/hang-2"], "the requests")
        mesh.worker.process.kill()
        mesh.worker.start()
    (posted,), (read,) = results
    assert INTERRUPTED_CALL in posted["error"]
    assert read["text"] == "1"
    done = run(mesh, "POST hang", "--retry-failed")
    assert (code(), mesh.seen["/hang"]) == ("unknown", 1)
    follow_hint(mesh, done)
    assert mesh.seen["/hang"] == 2


def test_only_an_irreversible_call_without_a_result_makes_a_failure_unknown(mesh):
    inputs = ["POST drop-1", "DELEGATE drop-2", "GET drop-3", "POST garble"]
    with connect(home=mesh.desk.home) as client:
        results = list(client.map("worker/clerk", inputs, state="state"))
        task = client.task(results[0]["id"]).info()
    assert [result["code"] for result in results] == ["unknown"] * 2 + ["guest-error"] * 2
    assert task["result"]["metadata"]["code"] == "guest-error"


def test_inputs_for_a_stopped_worker_are_unsent_even_after_a_kill(mesh):
    def interrupt(_progress):
        raise InterruptedError

    mesh.worker.process.stop()
    try:
        world.wait_until(lambda: not mesh.desk.is_linked(mesh.worker.did), "the lost link")
        expired = run(mesh, "POST late", "--expires", "1s", output="late")
        with connect(home=mesh.desk.home) as client, pytest.raises(InterruptedError):
            next(client.map("worker/clerk", ["POST a"], state="out.state", on_progress=interrupt))
        address = mesh.desk.address.rpartition("/")[2]
        mesh.desk.process.kill()
        mesh.desk.start(listen=address)
        canceled = run(mesh, "POST a", "--cancel")
    finally:
        mesh.worker.start()
    assert (code("late"), code()) == ("expired", "cancelled")
    assert "may have run" not in expired.err + canceled.err
    assert (run(mesh, "POST late", output="late").code, run(mesh, "POST a").code) == (0, 5)
    follow_hint(mesh, canceled)
    assert (mesh.seen["/late"], mesh.seen["/a"]) == (1, 1)
