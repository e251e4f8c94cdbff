"""An invitation connects two new nodes in four commands, and survives a crash."""

import pytest

from tests.promises import world
from tests.promises.world import Node

pytestmark = pytest.mark.slow("processes")


def invite(node: Node, *options: str) -> str:
    return node.must("invite", *options).out.strip()


def test_invitation_connects_nodes_survives_crash_and_works_once() -> None:
    with world.directory() as parent:
        ada = world.node(parent, "ada", world.agent("echo", "echo"))
        bob = world.node(parent, "bob")
        with world.running(ada, bob):
            ada.must("journal", "append", "notes", "for whoever joins")

            line = invite(ada, "--name", "bob", "--allow", "a2a:echo", "--allow", "journal:notes")
            assert bob.join(line, "--name", "ada").code == 0
            assert "hello" in bob.must("task", "send", "ada/echo", "hello").out
            world.wait_until(
                lambda: "for whoever joins" in bob.must("journal", "read", "notes").out,
                "entry of ada",
            )

            # Both nodes keep their trust, and the invitation cannot be reused.
            ada.process.kill()
            ada.start(listen=ada.address)
            world.wait_until(lambda: bob.is_linked(ada.did), "link after a crash")
            assert bob.join(line).code == 0
            (used,) = ada.must("invite", "list", "--json").objects
            assert (used["state"], used["peer"]) == ("used", bob.did)
            ada.must("invite", "remove", used["id"])
            again = bob.join(line)
            assert again.code == 3
            assert "did not accept the invitation" in again.err


def test_joining_shares_only_journals_that_are_new_here() -> None:
    """The inviter chooses the names, and the joining user cannot read them in the invitation."""
    declared = '[[journals]]\nname = "inbox"\nscope = "mesh"\n[[journals]]\nname = "plain"\n'
    existing = ["diary", "echo", "inbox", "plain", "team"]
    with world.directory() as parent:
        eve, ann = world.node(parent, "eve"), world.node(parent, "ann")
        bob = world.node(parent, "bob", declared + world.agent("echo", "echo"))
        with world.running(eve, ann, bob):
            bob.must("journal", "append", "diary", "private")
            bob.must("trust", "add", ann.did, "--allow", "journal:team")
            rights = ["a2a:echo", "a2a:*", *(f"journal:{name}" for name in (*existing, "new", "*"))]
            line = invite(eve, *(f"--allow={right}" for right in rights))
            (joined,) = bob.join(line, "--json").objects
            assert (joined["allow"], joined["unshared"]) == (["journal:new"], existing)
