"""The offer to start at boot, and the service's takeover from a real background node."""

import json
import os
import subprocess

import pytest

from akshi_mesh.cli.background_node import start_node
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.service import commands
from akshi_mesh.commands.service.offer import offer_boot
from akshi_mesh.errors import Refused
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from identity.files import create_node_key
from testnet.processes import COMMAND
from tests.akshi_mesh.features.agents.terminal import terminal
from tests.promises import world

pytestmark = pytest.mark.slow("extended", first=True)

KEY_FROM_SHELL = """
[[router.routes]]
name = "a"
provider = "openai"
model = "m"
base_url = "http://127.0.0.1:9/v1"
api_key = "${MODEL_KEY}"
"""


class FakeSystemd:
    """Records each verb, and whether a node still held the home when the unit was started."""

    def __init__(self, home):
        self.home = home
        self.verbs = []
        self.may_linger = True
        self.failing = ""

    def systemctl(self, verb, *_):
        self.verbs.append(verb)
        if verb == self.failing or (verb == "restart" and self.home.is_held()):
            raise Refused(f"systemctl {verb} failed")


@pytest.fixture
def session():
    with world.directory() as directory:
        home = Home(directory / "home")
        world.typed(home.path, "init")
        home.config_path.write_text('[mesh]\nlisten = "off"\n')
        yield Session(home, None, False, wiring=wiring)
        world.typed(home.path, "stop")


@pytest.fixture
def systemd(session, monkeypatch):
    fake = FakeSystemd(session.home)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(session.home.path.parent / "config"))
    monkeypatch.setattr(commands, "_scope", lambda: ["--user"])
    monkeypatch.setattr(commands, "_require_systemd", lambda: None)
    monkeypatch.setattr(commands, "_systemctl", fake.systemctl)
    monkeypatch.setattr(commands.lingering, "enable", lambda: fake.may_linger)
    return fake


def start(session):
    assert start_node(session, listen=None, is_quiet=True)
    return session.home.lock_holder()


def offer(session, *answers):
    with terminal(*answers):
        offer_boot(session)


def test_install_takes_over_from_a_background_node(session, systemd):
    start(session)
    assert world.typed(session.home.path, "service", "install").code == 0
    assert systemd.verbs == ["daemon-reload", "enable", "restart"]
    assert not session.home.is_held()


def test_enter_hands_the_node_over_and_is_not_asked_again(session, systemd):
    start(session)
    offer(session, "")
    assert systemd.verbs[-1] == "restart"
    assert not session.home.is_held()
    offer(session)


def test_node_stays_in_the_background_if_lingering_is_denied(session, systemd, capsys):
    node = start(session)
    systemd.may_linger = False
    offer(session, "")
    assert node.is_running
    assert systemd.verbs[-1] == "enable"
    assert "sudo loginctl enable-linger" in capsys.readouterr().err


def test_wsl_is_not_promised_a_start_with_the_machine(session, systemd, capsys, monkeypatch):
    monkeypatch.setattr("platform.release", lambda: "5.15.90.1-microsoft-standard-WSL2")
    monkeypatch.setattr(commands, "_is_enabled", lambda _path: True)
    monkeypatch.setattr(commands.lingering, "is_enabled", lambda: True)
    offer(session, "")
    (finding,) = commands.findings(session.home, None)
    for said in ("".join(capsys.readouterr()), finding["why"]):
        assert "does not start with Windows" in said
        assert "starts with the machine" not in said
        assert "at boot" not in said
    installed = world.typed(session.home.path, "service", "install", "--json")
    assert installed.objects[0]["starts_with_machine"] is False


def test_node_runs_again_if_the_service_fails(session, systemd, capsys):
    start(session)
    systemd.failing = "restart"
    offer(session, "")
    assert world.typed(session.home.path, "status").code == 0
    assert not commands.unit_path(session.home).exists()
    assert "service install" in capsys.readouterr().err


@pytest.mark.parametrize(("is_enabled", "verb"), [(True, "stop"), (False, "disable")])
def test_failed_takeover_restores_the_earlier_unit(session, systemd, is_enabled, verb):
    path = commands.unit_path(session.home)
    wants = path.with_name("default.target.wants")
    wants.mkdir(parents=True)
    path.write_text("# edited by the owner\n")
    path.chmod(0o600)
    if is_enabled:
        (wants / path.name).symlink_to(path)
    start(session)
    systemd.failing = "restart"
    assert world.typed(session.home.path, "service", "install").code == 3
    assert path.read_text() == "# edited by the owner\n"
    assert path.stat().st_mode & 0o777 == 0o600
    assert systemd.verbs[-3:] == ["restart", verb, "daemon-reload"]
    assert world.typed(session.home.path, "status").code == 0


@pytest.mark.parametrize("answers", [("n",), ("Hello", "n"), (EOFError,)])
def test_anything_but_yes_installs_nothing(session, systemd, capsys, answers):
    offer(session, *answers)
    assert systemd.verbs == ["show"]
    assert "service install" in capsys.readouterr().err


def test_without_a_service_manager_nothing_is_asked(session, systemd, capsys):
    systemd.failing = "show"
    offer(session)
    assert "after each reboot: akshi-node" in capsys.readouterr().err


def test_tests_cannot_reach_the_systemd_of_this_machine(monkeypatch):
    monkeypatch.setattr(commands, "_require_systemd", lambda: None)
    with pytest.raises(Refused, match="the tests do not use"):
        commands._systemctl("show")


@pytest.mark.parametrize(
    "difference", ["AKSHI_SPEND_KILL_SWITCH", "MODEL_KEY", "passphrase", "--hold", "other.toml"]
)
def test_service_does_not_replace_a_node_that_would_behave_differently(
    session, systemd, difference
):
    home = session.home
    other = home.path.parent / "other.toml"
    other.write_text('[mesh]\nlisten = "off"\n')
    variables = {difference: "1" * 20} if difference.isupper() else {}
    if difference == "MODEL_KEY":
        home.config_path.write_text(other.read_text() + KEY_FROM_SHELL)
    if difference == "passphrase":
        for path in (home.security / "node_key.pem", home.revocation_path):
            path.unlink()
        create_node_key(home.path, "a long passphrase")
        (file := home.path.parent / "passphrase").write_text("a long passphrase")
        file.chmod(0o600)
        variables = {"AKSHI_PASSPHRASE_FILE": str(file)}
    options = {"--hold": ["--hold"], "other.toml": ["-c", str(other)]}.get(difference, [])
    run = [*COMMAND, "run", "--detach", "--home", str(home.path), *options]
    subprocess.run(run, env=os.environ | variables, check=True)
    refused = world.typed(home.path, "service", "install")
    assert refused.code == 3
    assert difference in refused.err.partition("error:")[2]
    assert home.is_held()
    assert systemd.verbs == []


def test_doctor_warns_that_an_assistant_is_off_and_stays_off(session, systemd):
    assert world.typed(session.home.path, "agents", "add", "assistant").code == 0
    done = world.typed(session.home.path, "doctor", "--json")
    warnings = {
        finding["what"]: (finding["ok"], finding["remedy"])
        for finding in json.loads(done.out)["findings"]
        if finding.get("is_warning")
    }
    assert warnings["node"] == (True, "akshi-node run --detach")
    assert warnings["service"] == (True, "akshi-node service install")
