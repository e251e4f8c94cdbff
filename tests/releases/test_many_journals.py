"""A 129th journal stops no other on a link with the previous release, or is reported if it does."""

import pytest

from sync.journal.messages import NAMES_MAX
from tests.releases import record
from tests.releases.copies_home import LISTEN, dialing
from tests.releases.nodes import PREVIOUS, wait_for

pytestmark = pytest.mark.slow("processes")

NAMES = [*(f"j{number:03}" for number in range(NAMES_MAX - 1)), "zebra"]


def test_journal_beyond_the_limit_is_never_dropped_silently(tmp_path):
    old, new = record.new_node(tmp_path / "old", PREVIOUS), record.new_node(tmp_path / "new")
    with (new.home / "runtime.toml").open("a") as config:  # so that a wildcard covers it
        config.write('\n[[journals]]\nname = "a"\nscope = "mesh"\n')
    allowed = [word for name in NAMES for word in ("--allow", f"journal:{name}")]
    for node, peer in ((old, new), (new, old)):
        node.command("trust", "add", peer.did, "--name", peer.home.name, *allowed)

    with old.running(*LISTEN), new.running(*dialing(old)):
        wait_for(lambda: "up to date" in new.command("peers"))
        assert "at most 128 journals" in new.run("journal", "share", "a", "--with", "old").stderr
        new.command("trust", "add", old.did, "--allow", "journal:a*")  # only a name is refused
        new.command("journal", "append", "zebra", "stripes")
        wait_for(lambda: "stripes" in old.run("journal", "read", "zebra").stdout)
        assert "'a' does not sync with old" in new.command("peers")
