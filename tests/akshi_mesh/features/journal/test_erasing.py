"""With real trust policies, a node's erasures delete its entries only while it is trusted."""

import pytest

from identity.trust import Right
from sync.journal.entry import EntryPlace
from tests.akshi_mesh.features.journal.trio_of_nodes import Trio

WRITES = "journal:notes"


class Chain(Trio):
    """The author's entry has reached the station through a relay, which always trusts it."""

    def __init__(self, directory):
        super().__init__(directory)
        self.author, self.relay, self.station = self.nodes
        self.give(self.station, self.author, WRITES)
        for end in (self.author, self.station):
            self.connect(end, self.relay)
            for node, peer in ((end, self.relay), (self.relay, end)):
                self.give(node, peer, WRITES)
        self.write(self.author, "history")
        self.settle(30)
        assert self.station.texts(self.now) == ["history"]

    def is_erasure_applied(self):
        (log,) = self.author.view.logs("notes")
        with self.author.database.transaction():
            effects = self.author.engine.erase("notes", [EntryPlace(log.log, 0)], self.now)
        self.perform(self.author, effects)
        self.settle(30)
        assert self.relay.texts(self.now) == []
        return self.station.texts(self.now) == []


def make_reader(chain):
    store = chain.trust[chain.station].store
    chain.change(chain.station, store.without_right(chain.author.id, Right.parse(WRITES)))
    chain.give(chain.station, chain.author, "reader:notes")


def remove(chain):
    chain.change(chain.station, chain.trust[chain.station].store.remove(chain.author.id))


def revoke(chain):
    chain.change(chain.station, chain.trust[chain.station].store.revoke(chain.author.id))


def accept_all_writers(chain):
    chain.give(chain.station, chain.relay, "writers:notes")


def accept_all_writers_elsewhere(chain):
    chain.give(chain.station, chain.relay, "writers:other")


def block_device(chain):
    chain.station.policy.is_barred_device = lambda key: key == chain.author.id


def retire_device(chain):
    chain.trust[chain.station].former_devices.fill(lambda: {chain.author.id: "laptop"})


@pytest.mark.parametrize(
    ("changes", "is_applied"),
    [
        ([], True),
        ([make_reader], True),
        ([remove, accept_all_writers], True),
        ([remove], False),
        ([remove, accept_all_writers_elsewhere], False),
        ([revoke, accept_all_writers], False),
        ([remove, accept_all_writers, block_device], False),
        ([remove, accept_all_writers, retire_device], False),
    ],
)
def test_relayed_erasure_depends_on_the_trust_in_its_author(tmp_path, changes, is_applied):
    chain = Chain(tmp_path)
    for change in changes:
        change(chain)
    assert chain.is_erasure_applied() == is_applied
