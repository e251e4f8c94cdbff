"""`service install` writes a unit that systemd accepts, and the node signals readiness."""

import json
import os
import pwd
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from akshi_mesh.commands.service import commands
from akshi_mesh.errors import Refused
from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main

pytestmark = pytest.mark.slow("processes")

AKSHI = [sys.executable, "-I", "-m", "akshi_mesh"]
# Responds like the loginctl of systemd 252, which tests/guests/ uses.
LOGINCTL = """#!/bin/sh
cd "$(dirname "$0")"
case "$*" in
  show-user*) if [ -e linger ]; then echo Linger=yes; else echo Linger=no; fi ;;
  *enable-linger*) [ ! -e denied ] && touch linger ;;
esac
"""


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    """A home whose name has systemd special characters, and a directory for its units."""
    home = Home(tmp_path / 'a "b" %h $HOME')
    home.create()
    monkeypatch.setattr(commands, "_scope", lambda: ["--user"])
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    for name in commands._KEPT_PATHS:
        monkeypatch.delenv(name, raising=False)
    return home


@pytest.fixture
def logind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory that controls the mock loginctl through the files `linger` and `denied`."""
    (folder := tmp_path / "logind").mkdir()
    (folder / "loginctl").write_text(LOGINCTL)
    (folder / "loginctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
    return folder


@pytest.fixture
def systemctl(monkeypatch: pytest.MonkeyPatch, logind: Path) -> list[str]:
    """The recorded systemctl calls. systemd does not run here."""
    asked: list[str] = []
    monkeypatch.setattr(commands, "_require_systemd", lambda: None)
    monkeypatch.setattr(commands, "_systemctl", lambda *words: asked.append(" ".join(words)))
    return asked


def test_systemd_accepts_the_unit(home: Home, tmp_path: Path) -> None:
    path = tmp_path / "akshi-node.service"
    path.write_text(commands.unit(home, None))
    verify = shutil.which("systemd-analyze")
    assert verify, "apt install systemd"
    done = subprocess.run(
        [verify, "verify", "--user", str(path)], capture_output=True, text=True, check=False
    )
    assert "akshi-node" not in done.stderr
    assert '/a \\"b\\" %%h $$HOME"' in path.read_text()


def test_install_enables_unit_and_remove_disables_it(
    home: Home, systemctl: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["service", "install", "--home", str(home.path)]) == 0
    path = commands.unit_path(home)
    assert path.read_text() == commands.unit(home, None)
    assert systemctl == ["daemon-reload", f"enable {path.name}", f"restart {path.name}"]
    assert "starts with the machine" in capsys.readouterr().out
    assert main(["service", "remove", "--home", str(home.path)]) == 0
    assert not path.exists()
    assert systemctl[3:] == [f"disable --now {path.name}", "daemon-reload"]


def test_install_switches_lingering_on(home, systemctl, logind, capsys):
    assert main(["service", "install", "--json", "--home", str(home.path)]) == 0
    assert json.loads(capsys.readouterr().out)["starts_with_machine"]
    assert (logind / "linger").exists()


def test_install_warns_and_hints_when_lingering_is_denied(home, systemctl, logind, capsys):
    (logind / "denied").touch()
    assert main(["service", "install", "--home", str(home.path)]) == 0
    out, err = capsys.readouterr()
    assert "is running, but it stops when you log out, and does not start with the machine" in out
    assert f"hint: sudo loginctl enable-linger {pwd.getpwuid(os.geteuid()).pw_name}\n" in err


def test_doctor_says_whether_the_unit_starts_with_the_machine(home, systemctl, logind, capsys):
    assert commands.findings(home, None) == []
    main(["service", "install", "--home", str(home.path)])
    path = commands.unit_path(home)
    assert "is disabled" in commands.findings(home, None)[0]["why"]
    path.with_name("default.target.wants").mkdir()
    (path.with_name("default.target.wants") / path.name).symlink_to(path)
    assert commands.findings(home, None)[0]["why"] == f"{path.name} starts with the machine"
    (logind / "linger").unlink()
    capsys.readouterr()
    main(["doctor", "--json", "--home", str(home.path)])
    findings = json.loads(capsys.readouterr().out)["findings"]
    (service,) = [finding for finding in findings if finding["what"] == "service"]
    assert service["ok"]  # the node works, and scripts read the exit code
    assert "does not start with the machine; run: sudo loginctl enable-linger " in service["why"]


def test_homes_with_same_name_get_distinct_units(home: Home) -> None:
    """Otherwise, installing the second would replace the first, and removing it would stop the
    first.
    """
    other = Home(home.path.parent / "other" / home.path.name)
    assert commands.unit_path(home) != commands.unit_path(other)


def test_install_refuses_while_node_runs_outside_systemd(
    home: Home, systemctl: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with home.lock("node"):
        assert main(["service", "install", "--home", str(home.path)]) == 3
    assert "outside systemd" in capsys.readouterr().err
    assert systemctl == []


def test_systemctl_error_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "systemctl"
    program.write_text("#!/bin/sh\necho 'Unit is masked.' >&2\nexit 1\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Refused, match=r"systemctl .*enable x failed: Unit is masked\."):
        commands._systemctl("enable", "x")


def test_node_tells_systemd_when_it_is_ready(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        environment = {
            "NOTIFY_SOCKET": str(tmp_path / "notify"),
            "AKSHI_HOME_DIR": str(tmp_path / "h"),
        }
        subprocess.run([*AKSHI, "init"], env=environment, check=True, capture_output=True)
        with subprocess.Popen(
            [*AKSHI, "run", "--listen", "off"], env=environment, stderr=subprocess.DEVNULL
        ) as node:
            try:
                assert manager.recv(100) == b"READY=1"
            finally:
                node.terminate()


def test_service_keeps_the_address_and_the_paths_of_the_shell(
    home, systemctl, monkeypatch, capsys, tmp_path
):
    home.config_path.write_text(
        '[[router.routes]]\nname = "a"\nprovider = "openai"\nmodel = "m"\n'
        'base_url = "http://127.0.0.1:9/v1"\napi_key = "${MODEL_KEY}"\n'
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", "100% $ecret")
    monkeypatch.setenv("MODEL_KEY", "not for the unit")
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    assert main(["service", "install", "--listen", "0.0.0.0:4820", "--home", str(home.path)]) == 0
    assert 'listen = "0.0.0.0:4820"' in home.config_path.read_text()
    unit = commands.unit_path(home).read_text()
    assert f'\nEnvironment="AKSHI_PASSPHRASE_FILE={tmp_path}/100%% $ecret"\n' in unit
    assert '\nEnvironment="TZ=Asia/Tokyo"\n' in unit
    assert "\nStartLimitIntervalSec=0\n" in unit  # systemd must never stop restarting the node
    assert "\nOOMPolicy=continue\n" in unit
    assert '"--await-address"' in unit
    assert "not for the unit" not in unit
    assert "does not inherit MODEL_KEY" in capsys.readouterr().err
