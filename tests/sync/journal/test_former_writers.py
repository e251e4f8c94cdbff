"""Two nodes can tell that they are in sync, although only one still admits a stored author."""

from itertools import product

import pytest

from sync.journal.messages import PolicyChanged
from tests.sync.journal.aging import sent_bytes, write_runs
from tests.sync.journal_mesh import Mesh, Node


class Team:
    def __init__(self, order: str, logs: int) -> None:
        self.mesh = Mesh(3)
        nodes = sorted(self.mesh.nodes, key=lambda node: node.id, reverse=order == "larger")
        self.sharer, self.peer, self.third = nodes
        for node in nodes:
            write_runs(self.mesh, node, logs)
        self.mesh.connect(self.sharer, self.third)
        self.mesh.settle()
        self.restart()

    def restart(self) -> None:
        self.mesh.cut_all()
        for node in self.mesh.nodes:
            node.start(self.mesh.now)
        self.mesh.connect(self.sharer, self.peer)
        self.mesh.settle(30)

    def admit_all_but(self, *writers: Node) -> None:
        self.sharer.policy.strangers = {writer.id for writer in writers}
        self.mesh.perform(self.sharer, self.sharer.handle(PolicyChanged(), self.mesh.now))
        self.mesh.write(self.sharer, "later")
        self.mesh.settle(30)

    def assert_up_to_date(self) -> None:
        for node, other in ((self.sharer, self.peer), (self.peer, self.sharer)):
            backlog = node.engine.peers.backlog(other.id)
            assert (backlog.entries, backlog.refused) == (0, ())
            assert node.engine.peers.rejected_authors("notes") == {}
        self.mesh.sent.clear()
        self.mesh.settle(30)
        assert sent_bytes(self.mesh) < 200, "only matching digests are sent"


@pytest.fixture(params=list(product(["smaller", "larger"], [2, 35])), ids=str)
def team(request: pytest.FixtureRequest) -> Team:
    return Team(*request.param)


@pytest.mark.parametrize("removed", ["peer", "third"])
def test_nodes_are_up_to_date_after_a_writer_is_removed(team: Team, removed: str) -> None:
    team.admit_all_but(getattr(team, removed))
    team.assert_up_to_date()
    team.restart()
    team.assert_up_to_date()


def test_new_entries_of_a_reader_are_refused_until_it_may_write_again(team: Team) -> None:
    team.admit_all_but(team.peer)
    for _ in range(3):
        team.mesh.write(team.peer, "refused")
    team.restart()
    assert "refused" not in team.sharer.texts(team.mesh.now)
    backlog = team.peer.engine.peers.backlog(team.sharer.id)
    assert (backlog.entries, backlog.refused) == (3, ("notes",))
    team.admit_all_but()
    assert "refused" in team.sharer.texts(team.mesh.now)
    team.assert_up_to_date()


def test_entries_of_a_removed_writer_are_not_passed_on(team: Team) -> None:
    team.mesh.cut_all()
    team.mesh.write(team.third, "last words")
    team.mesh.connect(team.sharer, team.third)
    team.mesh.settle()
    assert "last words" in team.sharer.texts(team.mesh.now)
    team.admit_all_but(team.third)
    team.restart()
    assert "last words" not in team.peer.texts(team.mesh.now)
    team.assert_up_to_date()
