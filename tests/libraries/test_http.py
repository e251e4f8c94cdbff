"""Five HTTP clients get the same results in the jail as outside, except as the manual says."""

import json
import shutil
import subprocess
from functools import cache

import pytest

from akshi_mesh.features.approvals.operations import list_
from akshi_mesh.features.task.operations import send, wait
from tests.http_comparison import probes
from tests.http_comparison.differences import CHECKS, PROBES
from tests.http_comparison.server import serving
from tests.promises import world

pytestmark = pytest.mark.slow("libraries")


class Comparison:
    def __init__(self, node, server, project):
        self.node = node
        self.server = server
        self.project = project
        self.results = cache(lambda client: (self.outside(client), self.inside(client)))

    def outside(self, client):
        command = [self.project / ".venv/bin/python", "-B", self.project / "main.py"]
        text = f"{client} {self.server.url}"
        environment = {"HOME": str(self.project.parent)}  # no proxy and no credentials
        return json.loads(subprocess.check_output(command, input=text, text=True, env=environment))

    def inside(self, client):
        """Run the probes as a task, and approve each request. Those that asked are marked."""
        owner = self.node.process.client
        task = owner.call(send, "self/probes", f"{client} {self.server.url}")
        asked = set()
        while not (task := owner.call(wait, task["id"], wait_s=0.2))["final"]:
            for approval in owner.call(list_):
                asked.add(self.server.probe)
                self.node.must("approvals", "approve", approval["id"])
        assert task["state"] == "TASK_STATE_COMPLETED", task["why"]
        results = json.loads(owner.text_of(task))
        return results | {probe: {"approved": results[probe]} for probe in asked}


@pytest.fixture(scope="module")
def comparison():
    with world.directory() as folder, serving() as server:
        project = folder / "probes"
        project.mkdir()
        shutil.copy(probes.__file__, project / "main.py")
        (project / "requirements.txt").write_text("\n".join(PROBES))
        node = world.node(folder, "node")
        with world.running(node):
            allowed = ("--cap", f"http_fetch:private {server.url}", "--no-labels")
            node.must("agents", "add", str(project), "--tier", "2", "--no-trial", *allowed)
            yield Comparison(node, server, project)


@pytest.mark.parametrize(
    ("client", "probe"), [(client, probe) for client in PROBES for probe in PROBES[client]]
)
def test_request_has_the_same_result_in_the_jail(comparison, client, probe):
    outside, inside = (results[probe] for results in comparison.results(client))
    fails = probe in ("cut", "slow") or (client, probe) == ("boto3", "not_found")
    assert (isinstance(outside, dict) and "error" in outside) is fails, outside
    if check := CHECKS.get((client, probe)):
        assert inside != outside, "the manual lists a difference that is gone"
        assert check(inside), inside
    else:
        assert inside == outside


@pytest.mark.parametrize("client", ["boto3", "huggingface_hub"])
def test_second_process_sends_the_same_requests_so_that_a_task_can_be_replayed(comparison, client):
    runs = []
    for _ in range(2):
        comparison.server.requests.clear()
        comparison.inside(client)
        requests = comparison.server.requests
        runs.append([request for request in requests if "signed" not in request[1]])  # has a date
    assert runs[0]
    assert runs[0] == runs[1]


@pytest.mark.parametrize("header", ["Authorization", "Cookie", "Set-Cookie"])
def test_log_names_a_dropped_header_once(comparison, header):
    for client in ("requests", "aiohttp"):
        comparison.results(client)
    lines = comparison.node.must("agents", "logs", "probes", "--json").objects
    warnings = [line["text"] for line in lines if line["kind"] == "warning"]
    assert sum(f"the header {header} " in text for text in warnings) == 1
