"""Today's client and SDK, compared with those of release 0.10, and against a node of it."""

import subprocess
import sys

import pytest

from akshi_mesh.api.errors import OLDER_NODE
from akshi_mesh.client import Add, Error, connect
from tests.releases.nodes import Node, python_of

pytestmark = pytest.mark.slow("processes")

# Prints each request about records. Its arguments are a home and a new journal.
PROGRAM = """
import dataclasses, json, sys
from akshi_mesh.client import connect
from akshi_mesh.client.requests import RequestSender

@dataclasses.dataclass
class Order:
    customer: str
    hours: float | None = 1.5

def write(plain, typed):
    plain.update("a", {"customer": "Ann", "note": None})
    typed.update("a", {"hours": "", "customer": "Ann"})
    typed.update_many({"b": Order("Bob"), "a": {"hours": 2}}, versions={"b": ""})
    typed.update("b", Order("Ben"), force=True)
    plain.delete("a")

def request(sender, operation, sent, body, real=RequestSender._request):
    print(operation.name, json.dumps(sent | {"journal": ""}))
    return real(sender, operation, sent, body)

RequestSender._request = request
with connect(home=sys.argv[1]) as node:
    write(node.records(sys.argv[2]), node.records(sys.argv[2], Order))

from sandbox.runtimes.python.source import SDK
sys.path.insert(0, str(SDK))
import akshi_testing
akshi_testing.install()
import akshi

def ask(journal, path, real=akshi.Journal._ask, **fields):
    print(path, json.dumps(fields))
    return real(journal, path, **fields)

akshi.Journal._ask = ask
akshi_testing.host(journal=True)
write(akshi.records("orders"), akshi.records("orders", Order))
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("old") / "home", python_of("57baee13"))
    node.command("init")
    with node.running("--listen", "off"):
        yield node


def test_calls_without_anything_new_send_the_same_requests(old):
    def requests(python, journal):
        command = [python, "-I", "-c", PROGRAM, old.home, journal]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    released = requests(old.python, "then")
    assert {"records_update_many", "record-update"} <= {line.split()[0] for line in released}
    assert requests(sys.executable, "now") == released


def test_new_verbs_say_that_the_node_is_too_old(old):
    with connect(home=old.home) as client:
        items = client.records("items")
        items.update("a", {"qty": 1})
        for call in (
            items.find,
            items.count,
            lambda: items.sum("qty"),
            lambda: items.erase_many(["a"]),
            lambda: items.update("a", {"qty": Add(1)}),
            lambda: items.update("a", {}, replace=True),
            lambda: items.update_many({"a": {"qty": Add(1)}}),
            lambda: items.update_many({"a": {}}, replace=True),
        ):
            with pytest.raises(Error, match=OLDER_NODE) as refused:
                call()
            assert "upgrade the node" in refused.value.hint
        assert items.get("a").value == {"qty": 1}
