"""A mesh that release 0.10 has split is reported after the upgrade, and heals."""

import shlex
import sys
from contextlib import ExitStack

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, append, dialing
from tests.releases.nodes import PREVIOUS, python_of, wait_for

pytestmark = pytest.mark.slow("releases_extended")


def wait_texts(node, *texts):
    wait_for(lambda: sorted(node.texts("stock")) == sorted(texts))


def state(node, name):
    return next(line for line in node.command("peers").splitlines() if line.startswith(name))


def test_split_of_0_10_is_reported_and_heals_while_an_old_peer_keeps_syncing(tmp_path):
    names = ("top", "depot", "laptop")
    top, depot, laptop = (record.new_node(tmp_path / name, "57baee13") for name in names)
    for node, peer in ((top, depot), (depot, top), (top, laptop), (depot, laptop), (laptop, depot)):
        node.command("trust", "add", peer.did, "--name", peer.home.name, "--allow", "journal:stock")

    with depot.running(*LISTEN), top.running(*dialing(depot)), laptop.running(*dialing(depot)):
        append(laptop, "stock", "early")
        wait_texts(top, "early")
        top.command("trust", "remove", "laptop")
        append(laptop, "stock", "late 1", "late 2")
        wait_texts(depot, "early", "late 1", "late 2")

    top.python = depot.python = sys.executable
    laptop.python = python_of(PREVIOUS)
    with ExitStack() as stack:
        stack.enter_context(depot.running(*LISTEN))
        for node in (top, laptop):
            stack.enter_context(node.running(*dialing(depot)))
        wait_for(lambda: "this node lacks 2 entries of 'stock'" in state(top, "depot"))
        wait_for(lambda: "top lacks 2 entries of 'stock' by laptop" in state(depot, "top"))
        (gap,) = top.post("peers")[0]["gaps"]
        assert "fetched" in top.command(*shlex.split(gap["hint"].rpartition("akshi-node ")[2]))
        wait_texts(top, "early", "late 1", "late 2")
        wait_for(lambda: state(top, "depot").endswith("up to date"))

        append(top, "stock", "from the top")
        append(depot, "stock", "from the depot")
        wait_texts(laptop, "early", "late 1", "late 2", "from the depot")
