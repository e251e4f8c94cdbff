"""A node that starts before the user logs in unlocks its vault once the keyring opens."""

import pytest

from tests.promises import world

pytestmark = pytest.mark.slow("processes")

VALUE = b"kq83-Zr7m-pW2x-9dLt"


def test_vault_is_unlocked_without_a_restart(monkeypatch):
    monkeypatch.setenv(
        "PYTHON_KEYRING_BACKEND", "tests.akshi_mesh.features.secrets.login_keyring.LoginKeyring"
    )

    def state():
        return node.must("secrets", "list", "--json").objects[0]["state"]

    with world.directory() as directory, world.running(node := world.node(directory, "ann")):
        place = ("--endpoint", "https://api.example.com", "--key", "keyring")
        assert node.type("secrets", "set", "token", *place, stdin=VALUE).code == 0
        (node.home / "logged-out").touch()
        node.start()
        node.must("reload")
        assert state() == "locked"
        (node.home / "logged-out").unlink()
        node.must("reload")
        world.wait_until(lambda: state() == "ready", "unlocked vault")
        assert node.type("secrets", "rotate", "token", stdin=VALUE[::-1]).code == 0
