"""Approval commands: confirming batches, and displaying untrusted text safely."""

import base64
import hashlib
import io
import json
import sys
from collections.abc import Callable
from pathlib import Path

import pyte
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from akshi_mesh.api.operation import Operation
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.approvals.commands import (
    _answer,
    _confirm,
    _print_approval,
    always,
    approve,
    brief,
    page,
    watch,
)
from akshi_mesh.commands.approvals.lines import request_lines
from akshi_mesh.errors import Refused
from akshi_mesh.features.approvals import operations
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalChange
from akshi_mesh.presentation.exact import revealed
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from sandbox.errors import ApprovalRefused
from tests.akshi_mesh.features.approvals.hostile_text import FALSE, HOSTILE, WORDS
from tests.akshi_mesh.features.approvals.linked_nodes import service_with_history
from tests.akshi_mesh.features.approvals.sample_requests import question
from tests.akshi_mesh.features.session import session_over

PICTURE = base64.b64encode(hashlib.sha512(b"").digest()).decode()


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(("typed", "is_meant"), [("y\n", True), ("yes\n", True), ("\n", False)])
def test_batch_answer_needs_one_confirmation(
    typed: str,
    is_meant: bool,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(sys, "stdin", Terminal(typed))
    questions = [question(), question(summary="\x1b[2Jpay")]
    if is_meant:
        _confirm(questions, "approve")
    else:
        with pytest.raises(Refused, match="nothing was answered"):
            _confirm(questions, "approve")
    told = capsys.readouterr().err
    assert "approve 2 requests? [y/N]" in told
    assert "\x1b" not in told


def test_confirmation_needs_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    with pytest.raises(Refused, match="1 request not answered: without a terminal") as refused:
        _confirm([question()], "deny")
    assert refused.value.hint == f"akshi-node approvals deny {question()['id']}"


def test_hint_for_peer_request_includes_peer_id(capsys: pytest.CaptureFixture[str]) -> None:
    info = question(name="bob")
    _print_approval(info)
    assert f"approve {info['node']}/{info['id']}" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("capability", "name", "is_offered"),
    [("deploy", "self", True), ("deploy", "bob", False), ("journal", "self", False)],
)
def test_only_local_deployment_request_shows_allow_command(capsys, capability, name, is_offered):
    line = "deploy allow ann --agent clerk" + " --cap http_fetch:example.org" * 3
    request = f"agent: clerk\nto allow such packages: akshi-node {line}"
    _print_approval(question(capability=capability, name=name, request=request))
    assert (f"{line}\n" in capsys.readouterr().err) == is_offered


def test_answer_that_did_not_count_exits_with_code_3(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    session = session_over(service_with_history(), monkeypatch)
    first, second, _ = session.call(operations.list_)
    approve(session, [second["id"]])
    with pytest.raises(Refused, match="1 answer given, 1 did not count") as refused:
        _answer(session, [first, second], "approve", None, ask=False)
    assert refused.value.exit_code == 3
    assert f"{second['id']} is approved" in capsys.readouterr().err


def test_answer_is_refused_if_hash_differs_from_shown_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    session = session_over(service_with_history(), monkeypatch)
    shown, *_ = session.call(operations.list_)
    with pytest.raises(ApprovalRefused, match="is for a different action"):
        _answer(session, [{**shown, "hash": "ab" * 32}], "approve", None, ask=False)


def test_always_writes_the_rule_that_it_shows_and_reloads(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    rule = AlwaysRule("/home/runtime.toml", "clerk", "", "spend = false", "never")
    called: dict[str, dict[str, object]] = {}

    def call(
        _: Session, operation: Operation[..., object], *args: object, **named: object
    ) -> object:
        called[operation.name] = operation.bind(*args, **named)
        known = {"show": question(), "rule": rule, "choices": [rule]}
        return known.get(operation.name.removeprefix("approvals_"))

    monkeypatch.setattr(Session, "call", call)
    session = Session(Home(Path("/nowhere"), Path("/nowhere")), None, as_json=False, wiring=wiring)
    monkeypatch.setattr(sys, "stdin", io.StringIO())
    with pytest.raises(Refused, match="no rule was written"):
        always(session, question()["id"])
    assert "approvals_always" not in called
    always(session, question()["id"], yes=True)
    assert called["approvals_always"]["after"] == "spend = false"
    assert called["approvals_always"]["hash"] == bytes.fromhex(question()["hash"])
    assert "reload" in called
    assert "new rule in /home/runtime.toml: spend = false" in capsys.readouterr().err


def test_watch_prints_each_change(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    told = [question(), question(state="approved", answer="approve", answer_state="counted")]
    changes = [ApprovalChange(str(number), info) for number, info in enumerate(told)]
    monkeypatch.setattr(Session, "call", lambda *_: iter(changes))
    watch(Session(Home(Path("/nowhere"), Path("/nowhere")), None, as_json=False, wiring=wiring))
    lines = capsys.readouterr().out.splitlines()
    assert [line.split("  ")[-1].split(",")[0] for line in lines if line.startswith("apr-")] == [
        "pending",
        "approved",
    ]


WIDTHS = st.integers(20, 400)


def all_of(text: str, **changes: object) -> dict[str, object]:
    words = ("summary", "agent", "agent_did", "target", "request", "payee", "originator", "why")
    return {**dict.fromkeys(words, text), "fields": [text], "chain": [text], **changes}


@pytest.mark.job("long")
@given(WORDS, WIDTHS)
@example("\u3000" * 40 + FALSE, 80)
@example("\uff21" * 36 + FALSE, 80)
@example(HOSTILE, 20)
def test_untrusted_text_never_starts_a_terminal_line(text: str, width: int) -> None:
    """In a terminal emulator, every line with untrusted text starts with our label."""
    info = question(**all_of(text))
    for lines in (list(brief(info, width)), list(page(info, width))):
        theirs = [line for line in lines if line[8:10] == "| "]
        assert len(theirs) >= 1
        screen = pyte.Screen(width, len(theirs) + 8)
        pyte.Stream(screen).feed("\r\n".join(theirs))
        assert screen.cursor.y == len(theirs) - 1, "a line was broken by the terminal"
        for line in screen.display[: len(theirs)]:
            assert line[:8].strip().isalpha()
            assert line[8:10] == "| "


@given(WORDS)
def test_labels_contain_no_untrusted_text(text: str) -> None:
    def ours(words: str) -> list[str]:
        lines = page(question(**all_of(words)), 80)
        return [line for line in lines if line[8:10] != "| "]

    assert ours(f"x{text}") == ours("x")


@given(WORDS, WIDTHS)
def test_page_shows_entire_request(text: str, width: int) -> None:
    lines = [line[10:] for line in page(question(request=text), width) if line[:9] == "request |"]
    assert "".join(lines) == revealed(text)


@pytest.mark.parametrize(
    "hidden",
    [
        lambda text: {"body_base64": text},
        lambda text: [{"raw": text, "mediaType": "text/plain"}],  # a file for another agent
        lambda text: {"arguments": {"mail": {"raw": text.rstrip("=")}}},
        lambda text: {"data": f"{text[:8]}\r\n{text[8:]}\r\n"},
    ],
)
def test_base64_in_request_is_shown_decoded(hidden: Callable[[str], object]) -> None:
    """It is decoded at any position, even if some bytes are not valid text."""
    text = base64.urlsafe_b64encode(b"\xff\xfesend all?\nnow>").decode()
    request = json.dumps(["call", "a target", hidden(text), {"at": "documentation"}])
    (line,) = [line for line in page(question(request=request), 80) if line.startswith("decoded")]
    assert r"send all?\nnow>" in line
    for odd in ("", "[]", '["documentation and more"]', json.dumps([PICTURE]), "[" * 5_000):
        assert not any(line.startswith("decoded") for line in page(question(request=odd), 80))


def test_truncated_request_says_it_can_only_be_denied() -> None:
    assert any("it can only be denied" in line for line in page(question(is_cut=True), 80))


def test_show_prints_every_detail() -> None:
    info = question(
        price="2.00EUR",
        payee="shop",
        secrets=["weather"],
        chain=["did:key:z6MkA/one"],
        quorum=2,
        body_sha256="99" * 32,
        why="gone",
        votes=[
            {
                "operator": "did:key:z6MkA",
                "name": "alice",
                "decision": "approve",
                "note": "fine\x07",
                "at_ms": 1,
            }
        ],
    )
    shown = "\n".join(page(info, 200))
    for part in ("2.00EUR to shop", "weather", "did:key:z6MkA/one", "2 approvals", "99" * 32):
        assert part in shown
    assert "vote    | approve by alice: fine\\x07" in shown
    elsewhere = question(name="laptop", answer="approve", answer_state="waits for the link")
    shown = "\n".join(brief(elsewhere, 80))
    assert " on laptop" in shown
    assert "answer  | approve, waits for the link" in shown


def test_unverified_hops_are_marked_as_claimed() -> None:
    lines = [line.split() for line in page(question(chain=["you", "bob"], claimed_hops=1), 80)]
    hops = [(words[0], words[-1]) for words in lines if words[-1] in ("you", "bob")]
    assert hops == [("claimed", "you"), ("through", "bob")]


def test_request_lines_show_summary_arguments_and_reason():
    arguments = json.dumps({"path": "/notes.txt", "content": "buy milk\npath: /other\n"})
    request = ["mcp.call-tool", "files", "write_file", arguments, {"at": "files/write_file"}]
    fields = ["mcp.arguments.content: high 40", "mcp.arguments.path: high 40"]
    info = question(function="mcp.call-tool", request=json.dumps(request), tier="high")
    info.update(fields=fields, name="server", names={info["originator"]: "bob"}, why="look twice")
    assert list(request_lines(info, 80))[1:-1] == [
        "asks    | reader on server wants to use the tool write_file of files",
        "with    | path: /notes.txt",
        "with    | content:",
        "with    |   > buy milk",
        "with    |   > path: /other",
        "with    |   > ",
        "warning | look twice",
    ]
