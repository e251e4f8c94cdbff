"""`trust` commands with `--tag`, on a stopped node."""

import shlex

from akshi_mesh.process.machine_clock import wall_ms
from tests.memberships import Signers, fresh_key, members_of
from tests.promises import world


def test_tag_entries_are_added_shown_and_removed_by_following_hints(tmp_path):
    node, fleet, member = world.node(tmp_path, "alice"), Signers(wall_ms()), fresh_key()
    trust_file = node.home / "security" / "trust.json"
    node.must("trust", "add", str(fresh_key().did), "--name", "bob")
    before = trust_file.read_text()

    def follow(*words):
        """Run a command that is refused, and then the command in its hint."""
        refused = node.type(*words)
        assert refused.code == 2, refused
        hint = refused.err[refused.err.rindex(" trust ") :].replace("TAG", "ci")
        return node.must(*shlex.split(hint.replace("AGENT", "clerk").replace("RIGHT", "a2a:clerk")))

    added = node.must("trust", "add", fleet.did, "--name", "acme", "--tag", "*")
    assert "each member of the fleet acme: it may connect" in added.out
    assert f"{fleet.did} --tag '*' --allow 'a2a:*'" in added.err
    assert (
        "with the tag ci: a2a:clerk" in follow("trust", "add", "acme", "--allow", "a2a:clerk").out
    )
    with members_of(node.home) as members:
        members.take(member.public_key, fleet.chain(member.public_key, "ci", name="gpu-7"))
    (shown,) = node.must("trust", "show", "gpu-7@acme", "--json").objects
    assert (shown["did"], shown["allow"]) == (str(member.did), ["a2a:clerk"])
    assert "a2a:*" not in node.must("trust", "add", "bob", "--tag", "gpu").err
    states = [line.partition(" trusted")[2] for line in node.must("trust", "list").out.splitlines()]
    assert states == [", tags gpu", " fleet, every member", " fleet, tag ci"]

    follow("trust", "remove", "acme", "--right", "a2a:clerk")
    assert node.must("trust", "show", "gpu-7@acme", "--json").objects[0]["allow"] == []
    follow("trust", "remove", "gpu-7@acme")
    assert "tag ci" not in node.must("trust", "list").out
    node.must("trust", "remove", "acme")
    node.must("trust", "remove", "bob", "--tag", "gpu")
    assert trust_file.read_text() == before


def test_misspelled_fleet_name_lists_known_fleets(tmp_path):
    node, wrong = world.node(tmp_path, "alice"), ("trust", "add", "acne", "--tag", "ci")
    assert "with a fleet invitation" in node.type(*wrong).err
    node.must("trust", "add", Signers(wall_ms()).did, "--name", "acme", "--tag", "ci")
    refused = node.type(*wrong)
    assert refused.code == 2
    assert "knows the fleet acme" in refused.err
