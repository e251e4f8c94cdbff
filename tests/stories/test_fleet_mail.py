"""Mail between fleet members: from a revoked member, and to a pool."""

import pytest

from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world
from tests.promises.world import Node, wait_until
from tests.stories.mail_helpers import hand_over, send, wait_for

pytestmark = [pytest.mark.slow, needs_broker]
CONFIG = {"bob": world.agent("echo", "echo")}


def test_returning_node_rejects_mail_from_member_revoked_while_offline() -> None:
    members = {"ann": ["ci"], "eve": ["ci"], "bob": []}
    with world.directory() as directory, running_fleet(directory, members, config=CONFIG) as fleet:
        ann, eve, bob = (Node(fleet.nodes[name]) for name in members)
        fleet.allow("a2a:echo", tag="ci")
        bob.process.stop()
        for sender in (eve, ann):
            task_id = send(sender, "bob/echo", "hello")
            wait_for(sender, task_id, delivery="posted")
        eve.process.stop()
        for_eve = send(ann, "eve/echo", "hello")
        Node(fleet.registrar).must("fleet", "revoke", "eve")
        wait_until(lambda: "was revoked" in ann.must("why", for_eve).out, "the reason")
        refused = ann.type("task", "send", f"{eve.did}/echo", "hello")
        assert (refused.code, "was revoked" in refused.err) == (3, True)
        assert "trust add" not in refused.err + str(ann.must("why", for_eve))
        ann.process.stop()
        bob.start(listen="off")
        wait_for(bob, task_id, final=True)
        assert [task["id"] for task in bob.must("task", "list", "--json").objects] == [task_id]


def test_a_conversation_with_a_pool_goes_to_its_member_by_mail() -> None:
    members = {"ann": ["ci"], "bob": ["gpu"]}
    with world.directory() as directory, running_fleet(directory, members, config=CONFIG) as fleet:
        ann, bob = (Node(fleet.nodes[name]) for name in members)
        fleet.allow("a2a:echo", tag="ci")
        wait_for(ann, send(ann, "@gpu/echo", "one", "--conversation", "talk"), text="one")
        bob.process.stop()
        task_id = send(ann, "@gpu/echo", "two", "--conversation", "talk")
        wait_for(ann, task_id, delivery="posted", peer=bob.did)
        hand_over(ann, bob)
        wait_for(bob, task_id, final=True)
        hand_over(bob, ann)
        wait_for(ann, task_id, text="two", pool="@gpu")
