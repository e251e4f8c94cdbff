"""`akshi-node dashboard` gives the login link to the browser without exposing it."""

import stat
import webbrowser
from pathlib import Path
from typing import Any, cast
from urllib.parse import unquote, urlsplit

import pytest

from akshi_mesh.cli.session import Session
from akshi_mesh.commands.dashboard.commands import dashboard
from akshi_mesh.features.dashboard.operations import DashboardLink
from akshi_mesh.process.home import Home

URL = "http://akshi-01.localhost:3211/login/secret"


class _Session:
    as_json = False

    def __init__(self, home: Home, **changed: Any) -> None:
        self.home = home
        self._link = {"port": 3211, "wanted_port": 3211, "is_local": True} | changed

    def call(self, operation: object) -> DashboardLink:
        return DashboardLink(url=URL, seconds=60, **self._link)


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    for name in ("SSH_CONNECTION", "DISPLAY", "WAYLAND_DISPLAY", "BROWSER"):
        monkeypatch.delenv(name, raising=False)
    home = Home(tmp_path / "home")
    home.create()
    return home


def opened(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    given: list[str] = []
    monkeypatch.setattr(webbrowser, "open", lambda url: given.append(url) or True)
    return given


def test_login_link_is_passed_in_private_file_not_in_arguments(
    home: Home, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DISPLAY", ":0")
    given = opened(monkeypatch)
    for _ in range(2):  # the second run finds the first run's file
        dashboard(cast("Session", _Session(home)))
    assert not any("secret" in url for url in given)
    file = Path(unquote(urlsplit(given[0]).path))
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert f"url={URL}" in file.read_text()
    assert URL in capsys.readouterr().out


@pytest.mark.parametrize("variable", ["", "DISPLAY"])
def test_without_a_browser_or_with_print_the_link_is_printed(
    home: Home,
    variable: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    if variable:
        monkeypatch.setenv(variable, ":0")
    given = opened(monkeypatch)
    dashboard(cast("Session", _Session(home)), only_print=bool(variable))
    assert given == []
    assert capsys.readouterr().out == f"{URL}\n"


def test_ssh_session_prints_port_forwarding_hint(
    home: Home, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("DISPLAY", ":10")  # forwarded
    monkeypatch.setenv("SSH_CONNECTION", "192.0.2.1 50000 192.0.2.7 22")
    given = opened(monkeypatch)
    dashboard(cast("Session", _Session(home)))
    assert given == []
    told = capsys.readouterr().err
    assert "ssh -L 3211:127.0.0.1:3211 " in told
    assert "@192.0.2.7" in told


def test_fallback_to_another_port_is_reported(
    home: Home, capsys: pytest.CaptureFixture[str]
) -> None:
    dashboard(cast("Session", _Session(home, wanted_port=3210)))
    assert "port 3210 is in use" in capsys.readouterr().err
