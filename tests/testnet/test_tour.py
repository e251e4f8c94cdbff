"""`make demo` prints what the manual shows, and fails if the node's defenses are broken."""

import json
import re
import sys
from pathlib import Path

import pytest

from testnet.tour.narrator import Narrator
from tests.cli.runner import run
from tests.forks import ForkedNode

pytestmark = pytest.mark.slow

PAGE = (Path(__file__).parents[2] / "docs/security.md").read_text()
ALLOW_EVERY_HOST = """
from sandbox.rules.endpoint import EndpointRule
EndpointRule.covers = lambda *_: True
"""
TRUST_EVERY_KEY = """
from akshi_mesh.transport.authenticator import Authenticator
init = Authenticator.__init__
Authenticator.__init__ = lambda *a, **k: init(*a, **k | {"is_trusted": lambda _: True})
"""
RUN_NODE = """
from akshi_mesh.program.main import main
raise SystemExit(main())
"""


def normalized(text):
    """Return the words of `text` without keys, ports and line breaks."""
    return re.sub(r"did:key:\w+|:\d+|\|", "", text.partition("All checks passed")[0]).split()


def test_security_page_shows_the_real_output(monkeypatch):
    monkeypatch.setattr("testnet.tour.steps.NodeProcess", ForkedNode)
    code, out, err = run("akshi-node testnet tour")
    assert code == 0, err
    shown = PAGE.partition("$ make demo\n")[2].partition("```")[0]
    assert normalized(out) == normalized(shown)
    assert "docs/tutorial/first-app.md" in out
    assert out.split()[-3:] == ["testnet", "up", "--detach"]


@pytest.mark.parametrize(
    ("bug", "step", "problem"),
    [(TRUST_EVERY_KEY, 3, "accepted an untrusted node"), (ALLOW_EVERY_HOST, 4, "reached a host")],
    ids=["trust", "allowlist"],
)
def test_a_broken_defense_fails_the_tour(monkeypatch, bug, step, problem):
    class BrokenNode(ForkedNode):
        def launch(self, **options):
            if self.name == "server":
                self.command = (sys.executable, "-c", bug + RUN_NODE)
            super().launch(**options)

    monkeypatch.setattr("testnet.tour.steps.NodeProcess", BrokenNode)
    code, out, err = run("akshi-node testnet tour --json")
    assert code == 5
    assert problem in err
    last = json.loads(out.splitlines()[-1])
    assert last["step"] == step
    assert last["kind"] != "check"


@pytest.mark.parametrize(
    ("is_terminal", "no_color", "has_color"),
    [(True, "", True), (True, "1", False), (False, "", False)],
)
def test_output_wraps_between_words_and_has_color_only_on_a_terminal(
    capsys, monkeypatch, is_terminal, no_color, has_color
):
    monkeypatch.setattr("testnet.tour.narrator.columns", lambda _: 20)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    monkeypatch.setenv("NO_COLOR", no_color)
    monkeypatch.setenv("TERM", "xterm")
    Narrator(as_json=False).say("quote", "refused http-fetch here")
    out = capsys.readouterr().out
    assert "   | refused\n   | http-fetch here" in out
    assert ("\x1b[" in out) == has_color
