"""The first secret of a running node whose vault needs a passphrase."""

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.secrets import operations
from akshi_mesh.process.passphrase import FILE_VARIABLE
from tests.akshi_mesh.features.secrets.world import VALUE
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

OPTIONS = {"endpoints": ("https://api.example.com/v1",), "key": "passphrase"}


def test_running_node_creates_the_vault_with_its_passphrase_file(tmp_path, monkeypatch):
    file = tmp_path / "passphrase"
    file.write_text("open sesame")
    file.chmod(0o600)
    monkeypatch.setenv(FILE_VARIABLE, str(file))
    with world.directory() as directory:
        node = world.node(directory, "host")
        with world.running(node):
            node.process.client.call(operations.set_, "token", VALUE, **OPTIONS)
            node.start()
            (secret,) = node.process.client.call(operations.list_)
            assert (secret.key, secret.state) == ("passphrase", "ready")


def test_running_node_without_a_passphrase_file_says_how_to_create_the_vault():
    with world.directory() as directory:
        node = world.node(directory, "host")
        with world.running(node), pytest.raises(Denied, match="first secret") as refused:
            node.process.client.call(operations.set_, "token", VALUE, **OPTIONS)
    assert "akshi-node stop" in refused.value.hint
