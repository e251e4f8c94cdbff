"""What the owner takes from a deployed agent stays away, and no other sender gets its data."""

from contextlib import closing
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.errors import Refused
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.cid import file_cid
from akshi_mesh.features.agents.service import ApprovedComponents
from akshi_mesh.features.deploy.review import Surroundings, request_text, review
from akshi_mesh.stopped_node import call_offline
from sync.storage.database import Database
from tests.akshi_mesh.features.deploy.packing import package
from tests.promises import world

WANTS = ("a2a:self/reader", "http_fetch:a.example", "http_fetch:b.example", "journal")


class Bob:
    """A stopped node, on which a sender's orders are carried out at once."""

    def __init__(self, folder):
        self.folder, self.node = folder, world.node(folder, "bob")

    def call(self, operation, *arguments, **named):
        home = self.node.process.home
        config = partial(load_config, home.config_path, home=home.path)
        return call_offline(home, config, operation, operation.bind(*arguments, **named))

    def deploy(self, *wants, daily="", sender="ann"):
        """Return what the agent has afterwards, and keep the question about it."""
        data = Path(package(self.folder, "clerk", "1", *wants, daily=daily)).read_bytes()
        seen = self.call(operations.preview, upload := self.call(operations.upload, data))
        found = review(seen, Surroundings(sender=sender))
        self.question = request_text(seen, found, sender=sender)
        terms = {"allow": found.given, "budget": found.budget, "deployer": sender, "trial": False}
        if seen.source:
            self.call(operations.update, upload, deny=found.taken, **terms)
        else:
            self.call(operations.add, upload, inherit=True, **terms)
        self.start_agent()
        has = self.call(operations.preview, upload).has
        return {*has.rights, *filter(None, [has.daily])}

    def start_agent(self):
        """Record the place of its code, as a node does that starts it."""
        home = self.node.process.home
        (spec,) = load_config(home.config_path, home=home.path).agents
        with closing(Database.open(str(home.database_path), schemas=())) as database:
            components = ApprovedComponents(database, Mock(), wall_ms=int)
            assert components.problem(spec, file_cid(spec)) is None

    def remove(self):
        self.call(operations.remove, "clerk", deployer="ann")


@pytest.fixture
def bob(tmp_path):
    return Bob(tmp_path)


def test_no_deployment_gives_back_what_the_owner_has_denied(bob):
    bob.deploy(*WANTS, daily="1.00USD")
    denied = ("journal", "http_fetch:a.example", "a2a:self/reader", "--budget")
    bob.node.must("agents", "deny", "clerk", *denied)
    bob.remove()
    assert bob.deploy(*WANTS, daily="1.00USD") == {"http_fetch:b.example"}
    assert "only by your command: journal" in bob.question
    assert "only by your command: 1.00USD a day" in bob.question
    assert bob.deploy() == set()
    other_words = ("http_fetch:*.example", "http_fetch:GET a.example:8443/x", "a2a:self/*er")
    new = {"database", "a2a:self/writer", "a2a:cy/reader"}
    assert bob.deploy(*other_words, *new, "journal", daily="2.00USD") == new


def test_the_owner_takes_a_denial_back_with_allow_or_purge(bob):
    bob.deploy(*WANTS)
    bob.node.must("agents", "deny", "clerk", "http_fetch", "journal", "a2a")
    bob.node.must("agents", "allow", "clerk", "journal")
    bob.remove()
    assert bob.deploy(*WANTS, "http_fetch:c.example") == {"journal"}
    bob.node.must("agents", "remove", "clerk", "--purge", "--yes")
    assert bob.deploy(*WANTS) == {*WANTS}


def test_the_data_of_a_removed_agent_is_only_for_its_sender_until_it_is_purged(bob):
    bob.deploy("database")
    (database := bob.node.process.home.databases_path / "clerk.db").parent.mkdir(exist_ok=True)
    database.touch()
    bob.remove()
    with pytest.raises(Refused, match="akshi-node agents remove clerk --purge"):
        bob.deploy("database", sender="cy")
    bob.deploy("database")
    bob.remove()
    bob.node.must("agents", "remove", "clerk", "--purge", "--yes")
    assert not database.exists()
    assert bob.deploy("database", sender="cy") == {"database"}
