"""A task that caught a refusal from release 0.4 resumes, although the limit is now higher."""

import pytest

from tests.http_server import LoopbackServer, QuietHandler
from tests.releases.nodes import Node, python_of, wait_for
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("night")

# Each agent posts the errors that it caught, so replay also depends on their wording.
SCRIPT = """\
import akshi

def attempt(function, *arguments, **options):
    try:
        function(*arguments, **options)
    except akshi.Fault as fault:
        return str(fault)
    return "ok"

def answer(task):
    def post(path, body):
        url = task.text + path
        return attempt(akshi.http.fetch, url, method="POST", body=body, timeout_ms=300_000)

    results = [post("/upload", bytes(size)) for size in (600_000, 900_000, 1_050_000)]
    results.append(attempt(akshi.database.query, "SELECT 1 IN (?" + ",?" * 899 + ")", *[1] * 900))
    post("/report", repr(results))
    return f"{results.count('ok')} accepted"
"""
NATIVE = """\
import sys
from urllib.request import HTTPError, urlopen

url = sys.stdin.read().strip()

def post(path, body):
    try:
        urlopen(url + path, body)
    except HTTPError as refusal:
        return refusal.code, refusal.read()
    return "ok"

results = [post("/upload", bytes(size)) for size in (600_000, 900_000, (1 << 20) + 1)]
post("/report", repr(results).encode())
print(results.count("ok"), "accepted")
"""
SETTINGS = """
[agents.capabilities]
http_fetch = true
database = true
[agents.endpoints]
allowed = ["private {url}"]
[agents.limits]
wall_clock_s = 600
memory_mb = 64
"""
CONFIG = (
    f'[[agents]]\nname = "script"\nsource = "script.py"{SETTINGS}'
    '[[agents]]\nname = "native"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
    f'source = "{{program}}"{SETTINGS}'
)


class Handler(QuietHandler):
    def do_POST(self):
        self.read_body()
        self.server.paths.append(self.path)
        if self.server.hangs:
            self.rfile.read()
        else:
            self.send_response(204)
            self.end_headers()


@pytest.fixture
def server():
    with LoopbackServer(Handler) as server:
        server.paths = []
        server.hangs = True
        yield server


@needs_jail
def test_old_tasks_replay_their_refusals_and_new_tasks_get_the_new_limits(server, tmp_path_factory):
    url = server.url
    program = tmp_path_factory.mktemp("program")
    program.chmod(0o755)  # the jail may run as another user
    (program / "agent.py").write_text(NATIVE)
    home = tmp_path_factory.mktemp("node") / "home"
    old = Node(home, python_of("0977124d"))
    old.command("init")
    (home / "script.py").write_text(SCRIPT)
    (home / "runtime.toml").write_text(CONFIG.format(url=url, program=program))
    agents = ["self/script", "self/native"]
    with old.running("--listen", "off"):
        tasks = [old.send(agent, url) for agent in agents]

        def are_reporting():
            for task_id in tasks:
                task = old.post("task_get", task_id=task_id)
                assert not task["final"], str(task)
            return len(server.paths) == len(tasks)

        wait_for(are_reporting)

    server.hangs = False
    with Node(home).running("--listen", "off") as new:
        assert [new.answer(task_id).strip() for task_id in tasks] == ["0 accepted"] * 2
        assert server.paths == ["/report"] * 2
        assert [new.ask(agent, url).strip() for agent in agents] == ["4 accepted", "3 accepted"]
