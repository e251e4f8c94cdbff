"""LAN discovery is offered, but never enabled without consent."""

import sys

import click
import pytest

from akshi_mesh.cli.session import Session
from akshi_mesh.commands.discovery.offer import offer_lan
from akshi_mesh.features.discovery.config import DiscoveryConfig
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from akshi_mesh.program.main import main


@pytest.mark.parametrize(
    ("has_flag", "typed", "is_on"),
    [(False, None, False), (False, "", False), (False, "y", True), (True, None, True)],
    ids=["a script", "Enter", "yes", "--lan"],
)
def test_lan_discovery_is_enabled_only_by_yes_or_flag(
    tmp_path, monkeypatch, has_flag, typed, is_on
):
    assert main(["init", "--home", str(tmp_path / "home")]) == 0
    session = Session(Home(tmp_path / "home"), None, False, wiring=wiring)
    for stream in (sys.stdin, sys.stdout):
        monkeypatch.setattr(stream, "isatty", lambda: typed is not None)
    monkeypatch.setattr(click.termui, "visible_prompt_func", lambda _: typed)
    offer_lan(session, is_agreed=has_flag)
    assert session.config().section(DiscoveryConfig).lan == is_on
