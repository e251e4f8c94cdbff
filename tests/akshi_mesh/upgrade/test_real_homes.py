"""The commands that upgrade a home, on the homes and backups that the releases wrote."""

import tomllib

import pytest

from tests.releases.nodes import FIXTURES, VERSIONS, Node, unpack_home

pytestmark = pytest.mark.slow

LOCAL = ("--listen", "127.0.0.1:0")


@pytest.fixture
def server(tmp_path):
    unpack_home("0d406cc91", tmp_path, "settings.tar.xz", below="server")
    return Node(tmp_path / "server")


def written(node):
    agents = tomllib.loads((node.home / "runtime.toml").read_text())["agents"]
    return {agent["name"]: agent for agent in agents}


def test_first_command_that_edits_the_file_upgrades_it_and_adds_a_new_assistant(server):
    before = (server.home / "runtime.toml").read_text()
    server.command("trust", "list")
    assert (server.home / "runtime.toml").read_text() == before

    added = server.run("agents", "add", "assistant", "--name", "later")
    assert added.returncode == 0, added.stderr
    assert "agent handwritten: wrote grant_tools = false" in added.stderr
    assert (server.home / "runtime.toml.before-0.12").read_text() == before
    with server.running("--hold", *LOCAL):
        assert written(server)["handwritten"]["grant_tools"] is False
        assert "grant_tools" not in written(server)["later"]


def test_agent_of_a_read_only_file_keeps_its_upgrade_when_it_is_reloaded_alone(server):
    file = server.home / "runtime.toml"
    before = file.read_text()
    file.chmod(0o400)
    with server.running("--hold", *LOCAL):
        server.command("agents", "reload", "first")
        assert server.post("agents_show", agent="first")["fuel_max"] == 10**10
        reloaded = server.run("reload")
    assert "agent first: wrote limits.workers = 1" in reloaded.stderr
    assert "nothing has changed" in reloaded.stderr
    assert file.read_text() == before


@pytest.mark.job("extended")
def test_restart_prints_what_the_upgrade_changed_once(server):
    with server.running("--hold", *LOCAL):
        assert "has no effect: every agent" not in str(server.post("status")["warnings"])
        file = server.home / "runtime.toml"
        file.write_text(
            file.read_text().replace('name = "first"', 'name = "first"\ndefaults = "0.2"')
        )
        assert "agent first: removed the retired defaults" in server.run("restart").stderr
        assert "agent first" not in server.run("restart").stderr


@pytest.mark.parametrize("release", ["0ab1d61e", "87278921", "0d406cc91"])
def test_restored_home_is_upgraded(tmp_path, release):
    node = Node(tmp_path / "home")
    node.with_passphrase("restore", str(FIXTURES / release / "backup.akshi"), "--keep-access")
    with node.running("--hold", *LOCAL):
        limits = written(node)["clerk"].get("limits", {})
        assert ("workers" in limits) is (VERSIONS[release] == "0.1.0")
        assert ("fuel" in limits) is (VERSIONS[release] in ("0.1.0", "0.2.0"))
