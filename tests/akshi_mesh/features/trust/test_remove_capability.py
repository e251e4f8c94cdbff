"""Removing one capability from a node keeps its other permissions."""

from identity.keys import SigningKey
from tests.promises import world


def test_remove_cap_drops_one_capability_and_spend_drops_budget(tmp_path):
    def has():
        (bob,) = ann.must("trust", "show", "bob", "--json").objects
        return bob["allow"], bob["caps"], bob["spend"]

    ann, did = world.node(tmp_path, "ann"), str(SigningKey(bytes(32)).did)
    rights = ("--allow=a2a:clerk", "--cap=journal", "--cap=filesystem:notes", "--budget=2USD/day")
    ann.must("trust", "add", did, "--name", "bob", *rights)
    before = has()
    for wrong in (["--cap=filesystem"], ["--cap=journal", "--right=a2a:clerk"], ["--cap="]):
        assert ann.type("trust", "remove", "bob", *wrong).code != 0
    assert has() == before
    ann.must("trust", "remove", "bob", "--cap", "filesystem:notes")
    assert has() == (["a2a:clerk"], ["journal", "spend"], before[2])
    ann.must("trust", "remove", "bob", "--cap", "spend")
    assert has() == (["a2a:clerk"], ["journal"], None)
