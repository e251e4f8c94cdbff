"""A deployment continues after both nodes are restored from backup into new homes."""

import pytest

from akshi_mesh.process.home import Home
from tests.akshi_mesh.features.deploy.packing import package, states
from tests.forks import ForkedNode
from tests.promises import world

pytestmark = pytest.mark.slow("extended")


def restored(node, parent):
    """Restore the node's backup into another home, and return it with the output of `restore`."""
    file, home = str(parent / f"{node.name}.backup"), Home(parent / f"new-{node.name}")
    node.must("backup", file)
    done = world.typed(home.path, "restore", file, "--keep-access")
    assert done.code == 0, done
    node.home.rename(parent / f"lost-{node.name}")
    return world.Node(ForkedNode(node.name, home, home.config_path)), done.err


def test_backup_restores_signers_deployers_and_earlier_versions(tmp_path, monkeypatch):
    def deploy(version):
        file = package(tmp_path, "clerk", version)
        return states(ann.must("agents", "deploy", file, "--to", "bob", "--json").objects[0])

    (passphrase := tmp_path / "passphrase").write_text("correct horse")
    passphrase.chmod(0o600)
    with world.directory() as parent:
        ann, bob = world.node(parent, "ann"), world.node(parent, "bob")
        with world.running(ann, bob):
            bob.trust(ann, "a2a:clerk", address=False)
            ann.trust(bob)
            bob.must("deploy", "allow", "ann", "--agent", "clerk")
            world.wait_until(lambda: ann.is_linked(bob.did), "link")
            assert [deploy("1"), deploy("2")] == [{"bob": "running 1"}, {"bob": "running 2"}]
            bob.must("agents", "add", package(tmp_path, "own", "1"), "--no-trial")
            bob.must("agents", "update", package(tmp_path, "own", "2"), "--no-trial")
        with monkeypatch.context() as patch:
            patch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
            (ann, _), (bob, said) = restored(ann, parent), restored(bob, parent)
        with world.running(ann, bob):
            ann.trust(bob)
            world.wait_until(lambda: ann.is_linked(bob.did), "link")
            assert ann.ask("bob/clerk", "hi")["text"] == "version 2"
            back = ann.must("agents", "rollback", "clerk", "--everywhere", "--json")
            assert states(back.objects[0]) == {"bob": "running 1"}
            assert deploy("3") == {"bob": "running 3"}
            bob.must("agents", "rollback", "own")
            assert bob.ask("self/own", "hi")["text"] == "version 1"
            bob.must("agents", "update", package(tmp_path, "own", "3"), "--no-trial")
        assert "deploy:ann" in said
