"""A node notices that the write-ahead log of its database was deleted or emptied."""

import pytest

from sync.errors import LogLost
from sync.storage.database import Database
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.mark.parametrize("loss", ["deleted", "emptied", "none"])
def test_node_does_not_run_without_the_commits_of_its_log(loss):
    with world.directory() as directory:
        node = world.node(directory, "ann")
        with world.running(node):
            node.must("spend", "kill")  # this waits for fsync
            node.process.kill()
            log = node.home / "node.db-wal"
            if loss == "deleted":
                log.unlink()
            elif loss == "emptied":
                log.write_bytes(b"")
            checked = node.type("fsck")
            assert (checked.code, "node.db-wal" in checked.out) == (
                (0, False) if loss == "none" else (5, True)
            )
            if loss != "none":
                with pytest.raises(LogLost):  # as at the node's start
                    Database.open(str(node.home / "node.db"), schemas=())
                assert "latest changes" in node.must("fsck", "--repair").out
                node.must("fsck")
            node.start()
            assert node.must("spend", "show", "--json").objects[0]["halted"]
