"""Logs are machine-readable events that untrusted input cannot forge."""

import ast
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from akshi_mesh.config.model import TelemetryConfig
from akshi_mesh.process.logs import LINES_AT_ONCE, VALUE_CHARS_MAX, configure_logs
from sandbox.runtimes.scan import scan

pytestmark = pytest.mark.slow("processes")

ROOT = Path(__file__).parent.parent.parent.parent
RESERVED_FIELDS = {"event", "level", "timestamp", "exception"}  # the fields that every line has


@pytest.fixture(autouse=True)
def _forget_configuration() -> Iterator[None]:
    yield
    structlog.reset_defaults()


def test_json_log_has_one_object_per_line(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logs(TelemetryConfig(log_format="json"))
    log = structlog.get_logger()
    log.info("link.up", peer="did:key:z", key=b"\xff", size=3)
    log.debug("not.shown")
    (line,) = capsys.readouterr().err.splitlines()
    event = json.loads(line)
    assert (event["event"], event["level"], event["peer"]) == ("link.up", "info", "did:key:z")
    assert (event["key"], event["size"]) == ("ff", 3)


@pytest.mark.parametrize("log_format", ["pretty", "compact", "json"])
def test_guest_text_cannot_forge_log_line(
    capsys: pytest.CaptureFixture[str], log_format: str
) -> None:
    configure_logs(TelemetryConfig(log_format=log_format))  # type: ignore[arg-type]
    log = structlog.get_logger()
    log.info("agent.says", text="x\n2026-01-01T00:00:00 info forged\x1b[2J\u202e")
    log.info("agent.says", text="no-blank\nforged\x1b[2J\u202e")
    log.info("agent.says", text="y" * 10_000)
    first, bare, second = capsys.readouterr().err.splitlines()
    assert "agent.says" in first
    assert "\x1b" not in first + bare
    assert "\u202e" not in first + bare
    assert len(second) < VALUE_CHARS_MAX + 200


def test_events_below_log_level_are_dropped(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logs(TelemetryConfig(log_level="error"))
    structlog.get_logger().warning("w")
    structlog.get_logger().error("e")
    assert [line.split()[2] for line in capsys.readouterr().err.splitlines()] == ["e"]


def test_log_limits_each_source_separately(
    capsys: pytest.CaptureFixture[str],
) -> None:
    configure_logs(TelemetryConfig(log_format="json"))
    log = structlog.get_logger()
    flood = 4 * LINES_AT_ONCE
    for _ in range(flood):
        log.info("agent.said", agent="noisy", text="x")
    log.info("agent.said", agent="quiet", text="y")
    log.info("task.failed", agent="noisy", code="trap")
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    assert LINES_AT_ONCE <= len(lines) < flood // 2
    assert [line["agent"] for line in lines[-2:]] == ["quiet", "noisy"]


def test_log_counts_all_agents_of_a_peer_as_one_source(
    capsys: pytest.CaptureFixture[str],
) -> None:
    configure_logs(TelemetryConfig(log_format="json"))
    log = structlog.get_logger()
    flood = 4 * LINES_AT_ONCE
    for number in range(flood):
        log.warning("approval.seen", did="did:key:z6Mkpeer", agent=f"agent {number}")
    assert len(capsys.readouterr().err.splitlines()) < flood // 2


def test_next_line_has_the_number_of_dropped_lines(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 0.0
    monkeypatch.setattr("akshi_mesh.process.logs.time.monotonic", lambda: now_s)
    configure_logs(TelemetryConfig(log_format="json"))
    log = structlog.get_logger()
    for _ in range(LINES_AT_ONCE + 7):
        log.info("agent.said", agent="noisy")
    now_s = 60.0
    log.info("agent.said", agent="noisy")
    last = json.loads(capsys.readouterr().err.splitlines()[-1])
    assert last["left_out"] == 7


@pytest.mark.parametrize(
    "value", ["x" * 10**6, b"x" * 10**6, ["x" * 10**6], ValueError("x" * 10**6)]
)
def test_log_values_are_shortened(capsys: pytest.CaptureFixture[str], value: object) -> None:
    configure_logs(TelemetryConfig())
    structlog.get_logger().info("agent.said", value=value)
    assert len(capsys.readouterr().err) < VALUE_CHARS_MAX + 200


def test_no_log_call_uses_reserved_field_name() -> None:
    """A field called `level` would be overwritten by the log level."""
    found = []
    for package in ("akshi_mesh", "identity", "sandbox", "sync", "testnet"):
        for path in (ROOT / package).rglob("*.py"):
            source = path.read_text(encoding="utf-8")
            if not any(f"{name}=" in source for name in RESERVED_FIELDS):
                continue
            for node in ast.walk(ast.parse(source)):
                if isinstance(node, ast.Call) and _is_event(node):
                    names = {keyword.arg for keyword in node.keywords} & RESERVED_FIELDS
                    found += [f"{path.name}:{node.lineno} {name}" for name in names]
    assert found == []


def _is_event(call: ast.Call) -> bool:
    """Return whether `call` writes a log event: its first argument is such as "link.up"."""
    if not isinstance(call.func, ast.Attribute) or not call.args:
        return False
    first = call.args[0]
    return isinstance(first, ast.Constant) and isinstance(first.value, str) and "." in first.value


def test_host_scan_event_keeps_all_fields(capsys: pytest.CaptureFixture[str]) -> None:
    host = scan()
    configure_logs(TelemetryConfig(log_format="json"))
    structlog.get_logger().info("host.scanned", **host.facts())
    line = json.loads(capsys.readouterr().err)
    assert not RESERVED_FIELDS & host.facts().keys()
    assert (line["isolation"], line["wasmtime"]) == (host.level, host.wasmtime)
    assert (line["seccomp"], line["landlock_abi"]) == (host.seccomp, host.landlock_abi)
    assert (line["kernel"], line["kvm"]) == (host.kernel, host.kvm)
