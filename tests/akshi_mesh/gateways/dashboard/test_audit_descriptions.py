"""Each change in the audit log has a human-readable description that includes names."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.features.deploy.messages import OrderState
from akshi_mesh.gateways.dashboard.sentences import SENTENCES, sentence
from akshi_mesh.gateways.dashboard.wording import activity_lines
from tests.akshi_mesh.gateways.dashboard.audit_records import line

ROOT = Path(__file__).parents[4]
STRANGER = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"
CODE = re.compile(r"[a-z]+(-[a-z]+)*")
# The functions that take a change's code as an argument.
WRITERS = {"note", "_note", "record_past_event", "_write"}


def written_codes(path: Path) -> Iterator[str]:
    for call in ast.walk(ast.parse(path.read_text())):
        if isinstance(call, ast.Call) and ast.unparse(call.func).rpartition(".")[2] in WRITERS:
            for given in (
                *call.args,
                *(keyword.value for keyword in call.keywords if keyword.arg == "code"),
            ):
                if isinstance(given, ast.Constant) and CODE.fullmatch(str(given.value)):
                    yield given.value


def test_each_audit_code_in_spec_has_description() -> None:
    rows = [row.split("|") for row in (ROOT / "docs/spec/audit.md").read_text().splitlines()]
    listed = {
        (event, code)
        for row in rows
        if len(row) > 3 and (event := row[1].strip(" `")) in SENTENCES
        for code in re.findall(r"`([a-z-]*[a-z])`", re.sub(r"\(.*?\)", "", row[3]))
    }
    listed |= {("agent", f"deploy-{state}") for state in OrderState}
    assert listed == {(event, code) for event, codes in SENTENCES.items() for code in codes}


def test_each_audit_code_in_source_has_description() -> None:
    files = [
        path
        for package in ("features", "assistant")
        for path in (ROOT / "akshi_mesh" / package).rglob("*.py")
        if re.search(r'AuditEvent\.(TRUST|AGENT|SECRET|NODE)|(host\.|\._)note\("', path.read_text())
    ]
    codes = {code for path in files for code in written_codes(path)}
    assert {"pinned", "browser-paired", "fleet-made"} <= codes, "the search finds them"
    assert codes - {code for known in SENTENCES.values() for code in known} == set()


@pytest.mark.parametrize("event", SENTENCES)
def test_descriptions_contain_no_raw_code_or_placeholder(event: str) -> None:
    for code in SENTENCES[event]:
        facts = {"subject": STRANGER if event == "trust" else "x", "to": STRANGER}
        said = sentence(line(event, code=code, facts=facts), {})
        assert "…" not in said
        assert "-" not in said, code


def test_tool_events_of_one_server_collapse_into_one_line() -> None:
    def tool(code: str, detail: str):
        return line("trust", code=code, function="mcp.call-tool", detail=detail, facts={})

    lines = [tool(code, f"files/t{number}") for code in ("pinned", "reads") for number in range(14)]
    lines += [tool("offered", "files/t1"), tool("pinned", "mail/send")]
    lines.append(line("trust", code="browser-paired", facts={"subject": "phone"}))
    assert [activity.did for activity in activity_lines(lines, {})] == [
        "You paired the browser phone",
        "The server mail gave clerk its tools",
        "The server files has new or changed tools, which clerk gets if you approve",
        "The server files gave clerk its tools",
    ]
