"""A tree spans this release and the previous one, and an equal of 0.11 joins it once upgraded."""

import sys
from contextlib import ExitStack

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, append, dialing
from tests.releases.nodes import PREVIOUS, wait_for

pytestmark = pytest.mark.slow("processes")

OF_0_11 = "0d406cc91"
OF_0_12 = "d35eab6d8"
REMOVE_LAPTOP = ("trust", "remove", "laptop", "--undo-after=1d", "--yes")


def wait_for_entries(node, *texts):
    wait_for(lambda: sorted(node.texts("stock")) == sorted(texts))


def start_tree(stack, hq, laptop, depot):
    """Run the nodes, and return once an entry of `laptop` has reached `depot` through `hq`."""
    for node in (hq, laptop, depot):
        stack.enter_context(node.running(*LISTEN))
    for node in (laptop, depot):
        line = hq.command("invite", "--name", node.home.name, "--allow", "journal:stock")
        node.command("join", "--name", "hq", "--all-writers", typed=line)
    append(laptop, "stock", "stolen")
    wait_for_entries(depot, "stolen")


@pytest.mark.parametrize(("above", "below"), [(None, PREVIOUS), (PREVIOUS, None)])
def test_removal_applies_on_a_depot_of_the_other_release(above, below, tmp_path):
    hq, laptop = (record.new_node(tmp_path / name, above) for name in ("hq", "laptop"))
    depot = record.new_node(tmp_path / "depot", below)
    with ExitStack() as stack:
        start_tree(stack, hq, laptop, depot)
        report = hq.run(*REMOVE_LAPTOP).stderr
        assert ("depot: release 0.12 suspends no key" in report) == (below == PREVIOUS)
        for node in (hq, depot):
            append(node, "stock", node.home.name)
        for node in (hq, depot):
            wait_for_entries(node, "hq", "depot")
        wait_for(lambda: "up to date" in depot.command("peers"))


@pytest.mark.job("releases_extended")
def test_cut_off_depot_keeps_syncing_with_a_laptop_of_the_previous_release(tmp_path):
    hq, laptop = (record.new_node(tmp_path / name, PREVIOUS) for name in ("hq", "laptop"))
    depot = record.new_node(tmp_path / "depot", None)
    with ExitStack() as stack:
        for node in (hq, laptop, depot):
            stack.enter_context(node.running(*LISTEN))
        for above, below in (hq, depot), (depot, laptop):
            line = above.command("invite", "--name", below.home.name, "--allow", "journal:stock")
            below.command("join", "--name", above.home.name, typed=line)
        hq.command("journal", "unshare", "stock", "--with", "depot")
        wait_for(lambda: "branch is cut off" in depot.command("peers"))
        append(depot, "stock", "later")
        wait_for_entries(laptop, "later")


def test_a_depot_of_the_previous_release_stops_a_move(tmp_path):
    hq, laptop = (record.new_node(tmp_path / name, None) for name in ("hq", "laptop"))
    depot = record.new_node(tmp_path / "depot", OF_0_12)
    with ExitStack() as stack:
        start_tree(stack, hq, laptop, depot)
        move = ("trust", "move", "laptop", "--to", "depot")
        wait_for(lambda: "depot runs release 0.12" in hq.run(*move).stderr)
        assert "malformed" not in depot.command("status")


@pytest.mark.job("releases_extended")
def test_rulings_that_release_0_11_stored_apply_once_its_link_is_converted(tmp_path):
    hq, laptop = (record.new_node(tmp_path / name, OF_0_12) for name in ("hq", "laptop"))
    depot = record.new_node(tmp_path / "depot", OF_0_11)
    with ExitStack() as stack:
        start_tree(stack, hq, laptop, depot)
        hq.command(*REMOVE_LAPTOP)
        append(hq, "stock", "from hq")
        wait_for_entries(depot, "from hq", "stolen")

    hq.python = depot.python = sys.executable
    with hq.running(*LISTEN), depot.running(*dialing(hq)):
        assert "upstream:" not in depot.command("trust", "list")
        wait_for(lambda: "to remove: " in depot.run("journal", "accept", "stock").stderr)
        wait_for_entries(depot, "from hq", "stolen")
        depot.command("journal", "accept", "stock", "--yes")
        wait_for_entries(depot, "from hq")
