"""A depot on the previous release keeps syncing with a tree, and joins it after its upgrade."""

from contextlib import ExitStack

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, append
from tests.releases.nodes import PREVIOUS, wait_for

pytestmark = pytest.mark.slow("processes")


def wait_for_entries(node, *texts):
    wait_for(lambda: sorted(node.texts("stock")) == sorted(texts))


def test_old_depot_keeps_syncing_with_a_reported_gap_until_it_is_converted(tmp_path):
    hq, laptop = (record.new_node(tmp_path / name) for name in ("hq", "laptop"))
    old = record.new_node(tmp_path / "old", PREVIOUS)
    with ExitStack() as stack:
        before_upgrade = stack.enter_context(ExitStack())
        before_upgrade.enter_context(old.running(*LISTEN))
        for node in (hq, laptop):
            stack.enter_context(node.running(*LISTEN))
        for node in (laptop, old):
            line = hq.command("invite", "--name", node.home.name, "--allow", "journal:stock")
            node.command("join", "--name", "hq", "--all-writers", typed=line)
        append(laptop, "stock", "stolen")
        wait_for_entries(old, "stolen")

        removed = hq.run("trust", "remove", "laptop", "--undo-after=1d", "--yes")
        assert "old runs a release that ignores" in removed.stderr
        append(hq, "stock", "from hq")
        append(old, "stock", "from old")
        wait_for_entries(hq, "from hq", "from old")
        wait_for_entries(old, "from hq", "from old", "stolen")
        wait_for(lambda: "ignores removals" in hq.command("peers"))
        wait_for(lambda: "synced with gaps" in old.command("peers"))

        before_upgrade.close()
        upgraded = type(old)(old.home)
        stack.enter_context(upgraded.running(*LISTEN))
        assert "upstream:" not in upgraded.command("trust", "list")
        wait_for(lambda: "to remove: " in upgraded.run("journal", "accept", "stock").stderr)
        wait_for_entries(upgraded, "from hq", "from old", "stolen")
        upgraded.command("journal", "accept", "stock", "--yes")
        wait_for_entries(upgraded, "from hq", "from old")
