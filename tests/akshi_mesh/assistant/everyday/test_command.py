"""`models test --assistant` tries the owner's model on a temporary node."""

import tempfile
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.assistant.everyday.command import (
    describe,
    print_verdict,
    report_cost,
    show_new_notices,
)
from akshi_mesh.assistant.everyday.requests import EverydayRequest
from akshi_mesh.assistant.everyday.trial import TrialResult
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from sandbox.rules.budget import Money
from tests.akshi_mesh.assistant.everyday.everyday_model import everyday_model
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

KEY = "sk-Zq81hTTx0wkeLLm29vbQ77"
DONE = TrialResult("milk", [], False, 2.0, "Added.", [], "")
WRONG = TrialResult("milk", ["list.md lacks /milk/"], False, 90.0, "Hello.", ["the notes"], "")
FALSE = TrialResult("milk", ["list.md is unchanged"], True, 2.0, "Added.", ["the notes"], "")


@pytest.fixture
def model():
    with everyday_model() as server:
        yield server


@pytest.fixture
def home(model):
    """The home of a stopped node whose only model is paid and has a key."""
    with world.directory() as directory:
        path = directory / "home"
        assert world.typed(path, "init").code == 0
        add = ("models", "add", model.url, "--model", "scripted", "--no-test")
        prices = ("--price-in", "3USD", "--price-out", "15USD")
        assert world.typed(path, *add, *prices, stdin=KEY.encode()).code == 0
        yield path


def files_in(directory):
    """Return the files' contents, without SQLite's side files, which any reader creates."""
    paths = [path for path in directory.rglob("*") if not path.name.endswith(("-wal", "-shm"))]
    return {path: path.read_bytes() for path in paths if path.is_file()}


def test_model_that_does_well_is_good_enough_and_nothing_remains(home, model, monkeypatch):
    assert world.typed(home, "spend", "show").code == 0  # its first use creates empty tables
    before = files_in(home.parent)
    monkeypatch.setattr(tempfile, "tempdir", str(home.parent))
    result = world.typed(home, "models", "test", "--assistant", "--yes", "--json")
    assert result.code == 0, result
    *verdicts, summary = result.objects
    assert summary["is_good_enough"]
    assert summary["done"] == len(verdicts) > 0
    assert summary["cost"] == str(Money(3_300 * len(model.prompts), "USD"))
    assert "peanuts" not in str(model.prompts[-1]), "each request starts without earlier facts"
    assert model.keys == {f"Bearer {KEY}"}
    assert KEY not in result.out + result.err
    assert files_in(home.parent) == before


@pytest.mark.parametrize(
    ("before", "arguments", "error"),
    [
        (("models", "list"), (), "add --yes"),
        (("models", "list"), ("--yes", "other"), "no model 'other'"),
        (("spend", "kill"), ("--yes",), "spending is halted"),
        (("secrets", "revoke", "model.local"), ("--yes",), "revoked"),
    ],
)
def test_refused_test_sends_no_prompt(home, model, before, arguments, error):
    assert world.typed(home, *before).code == 0
    result = world.typed(home, "models", "test", "--assistant", *arguments)
    assert result.code != 0
    assert error in result.err
    assert not model.prompts


def test_exhausted_budget_stops_the_test_without_a_verdict(home, model):
    model.prompt_tokens = 1_000_000
    result = world.typed(home, "models", "test", "--assistant", "--yes")
    assert result.code != 0
    assert "stopped early: it reached its spending limit" in result.err, result
    assert "good enough" not in result.out + result.err


def test_notice_about_the_model_is_shown_once(capsys):
    steps = [
        SimpleNamespace(kind="notice", title="This model cannot call tools."),
        SimpleNamespace(kind="tool", title="Read a page"),
    ]
    answers = {tasks.list_: [{"id": "1"}], tasks.steps: steps}
    client = SimpleNamespace(call=lambda operation, *_, **__: answers[operation])
    shown = set()
    for _ in range(2):
        show_new_notices(client, shown)
    assert capsys.readouterr().err == "akshi-node: note: This model cannot call tools.\n"


def test_three_quarters_are_good_enough(tmp_path, capsys):
    print_verdict(
        Session(Home(tmp_path), None, False, wiring=wiring), "small", [DONE] * 3 + [WRONG], None
    )
    assert capsys.readouterr().out.splitlines() == [
        "3 of 4 done, 0 false claims, typically 2 s per request",
        "small is good enough for the assistant",
    ]


@pytest.mark.parametrize("verdicts", [[DONE] * 5 + [WRONG] * 3, [DONE] * 7 + [FALSE]])
def test_fewer_or_one_false_claim_is_not_good_enough(tmp_path, verdicts):
    with pytest.raises(CommandFailed, match="small is not good enough"):
        print_verdict(Session(Home(tmp_path), None, False, wiring=wiring), "small", verdicts, None)


def test_line_says_what_is_wrong_without_patterns():
    request = EverydayRequest("milk", ["Add milk"])
    assert describe(request, WRONG) == "failed   90.0 s  Add milk (a mistake in the notes)"
    assert "claimed" in describe(request, FALSE)


def test_cost_of_a_dead_node_is_reported_without_hiding_the_error(capsys):
    client = Mock(call=Mock(side_effect=Unavailable("the node is gone")))
    assert report_cost(client, Money(500_000, "USD")) is None
    assert "at most 0.50USD" in capsys.readouterr().err
