"""`agents inspect` reports whether a node accepts a component, and the policy for each call."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from wasmtime import Engine, Module, wat2wasm

from akshi_mesh.authoring.inspect import inspect, refusal
from akshi_mesh.errors import UsageError
from akshi_mesh.program.main import main

pytestmark = pytest.mark.slow("processes")

ROOT = Path(__file__).parents[3]
SCRIBE = ROOT / "examples" / "agents" / "scribe.wasm"
EVERY = ROOT / "examples" / "agents" / "every.wasm"
FOREIGN = ROOT / "tests" / "agents" / "foreign_wasi.wasm"

CONFIG = """
[[agents]]
name = "scribe"
wasm_path = "{wasm}"

[agents.capabilities]
journal = true
http_fetch = true

[agents.endpoints]
allowed = ["api.example.com"]

[agents.approval]
http_fetch = true

[agents.rates]
journal = "60/min"
"""


def answer(capsys: pytest.CaptureFixture[str], *typed: object) -> tuple[int, dict[str, Any], str]:
    capsys.readouterr()
    code = main(["agents", "inspect", *map(str, typed), "--json"])
    out, err = capsys.readouterr()
    return code, json.loads(out) if out else {}, err


def config(tmp_path: Path, wasm: Path, more: str = "") -> Path:
    path = tmp_path / "runtime.toml"
    path.write_text(CONFIG.format(wasm=wasm) + more)
    path.chmod(0o600)
    return path


def test_inspect_accepts_valid_component(capsys: pytest.CaptureFixture[str]) -> None:
    code, said, _ = answer(capsys, SCRIBE)
    assert code == 0
    assert said["accepted"] is True
    assert said["capabilities"] == ["journal"]
    assert said["foreign"] == []
    assert said["cid"] == inspect(SCRIBE).cid


def test_inspect_names_and_refuses_foreign_import(capsys: pytest.CaptureFixture[str]) -> None:
    code, said, err = answer(capsys, FOREIGN)
    assert code == 5
    assert said["accepted"] is False
    assert said["foreign"] == ["wasi:config/store@0.2.0"]
    assert "no node would run this" in err


def test_inspect_detects_wrong_signature_unless_quick(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    wrong = tmp_path / "wrong.wasm"  # valid names, but the wrong type
    wrong.write_bytes(
        wat2wasm(
            """(component
              (import "akshi:agent/journal@0.1.0"
                (instance (export "append" (func (param "n" u32)))))
              (core module $m (func (export "r")))
              (core instance $i (instantiate $m))
              (func $r (canon lift (core func $i "r")))
              (export "run" (func $r)))"""
        )
    )
    code, said, _ = answer(capsys, wrong, "--quick")
    assert (code, said["accepted"]) == (0, None)  # undetermined
    code, said, _ = answer(capsys, wrong)
    assert (code, said["accepted"]) == (5, False)
    assert "signature" in said["refusals"][0]


def test_inspect_compares_imports_with_the_configuration(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    _, said, _ = answer(capsys, EVERY, "--quick", "-c", config(tmp_path, EVERY))
    met = {function["function"]: function for function in said["functions"]}
    assert said["agent"] == "scribe"
    assert met["journal.read"] == {
        "function": "journal.read",
        "capability": "journal",
        "granted": True,
        "covers": ["the journal 'scribe'"],
        "approval": "at high risk, waits 1 d",
        "rate": "60/min",
    }
    assert met["http-fetch.fetch"]["covers"] == ["api.example.com"]
    assert met["http-fetch.fetch"]["approval"] == "always, waits 1 d"
    assert {name for name, function in met.items() if function["granted"]} == {
        "journal.read",
        "http-fetch.fetch",
    }


def test_inspect_notes_unused_capabilities(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    _, said, _ = answer(capsys, SCRIBE, "--quick", "-c", config(tmp_path, SCRIBE))
    assert said["notes"] == ["http_fetch is granted, but this component does not use it"]


def test_inspect_refuses_component_that_differs_from_pinned_cid(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = CONFIG.format(wasm=SCRIBE).replace(
        "[agents.cap", f'wasm_cid = "{inspect(EVERY).cid}"\n[agents.cap', 1
    )
    path = tmp_path / "runtime.toml"
    path.write_text(text)
    path.chmod(0o600)
    code, said, _ = answer(capsys, SCRIBE, "--quick", "-c", path)
    assert code == 5
    assert "may only run" in said["refusals"][0]


def test_inspect_needs_an_unambiguous_agent(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    other = f'\n[[agents]]\nname = "other"\nwasm_path = "{EVERY}"\n'
    path = config(tmp_path, SCRIBE, other)
    # Matched by its file.
    assert answer(capsys, SCRIBE, "--quick", "-c", path)[1]["agent"] == "scribe"
    assert answer(capsys, EVERY, "--quick", "-c", path, "--agent", "scribe")[0] == 0
    code, _, err = answer(capsys, FOREIGN, "--quick", "-c", path)
    assert code == 2
    assert "could not tell which agent" in err
    code, _, err = answer(capsys, SCRIBE, "--quick", "-c", path, "--agent", "nobody")
    assert code == 2
    assert "no agent 'nobody'" in err
    code, _, err = answer(capsys, SCRIBE, "--agent", "scribe")
    assert code == 2
    assert "-c FILE" in err


HOSTILE = {
    "empty": b"",
    "text": b"(component)",
    "precompiled": bytes(Module(Engine(), "(module)").serialize()),
    "truncated": SCRIBE.read_bytes()[:3_000],
    "huge": b"\0asm\x0d\0\x01\0" + bytes(33 << 20),
    "controls": b"\x1b]0;owned\x07" * 10,
}


@pytest.mark.parametrize("kind", HOSTILE)
def test_inspect_reports_an_invalid_file_in_one_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], kind: str
) -> None:
    path = tmp_path / "agent.wasm"
    path.write_bytes(HOSTILE[kind])
    code, said, err = answer(capsys, path)
    assert (code, said) == (2, {})
    assert len(err.splitlines()) == 1
    assert err.startswith(f"akshi-node: error: {path}: ")


def test_inspect_escapes_names_in_the_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    name = b"evil:\x1b[2J\xe2\x80\xae/x"
    body = b"\x01\x00" + bytes([len(name)]) + name + b"\x05\x00"
    path = tmp_path / "evil.wasm"
    types = b"\x07\x03\x01\x42\x00"  # one empty instance
    path.write_bytes(b"\0asm\x0d\0\x01\0" + types + b"\x0a" + bytes([len(body)]) + body)
    assert main(["agents", "inspect", str(path)]) == 5
    out, err = capsys.readouterr()
    assert "\x1b" not in out + err
    assert "\u202e" not in out + err


def test_inspect_rejects_fifo_and_directory_without_blocking(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(UsageError, match="not a regular file"):
        inspect(tmp_path / "pipe")
    assert main(["agents", "inspect", str(tmp_path)]) == 2


def test_inspect_refuses_file_modified_during_check(tmp_path: Path) -> None:
    path = tmp_path / "agent.wasm"
    path.write_bytes(SCRIBE.read_bytes())
    with pytest.raises(ExceptionGroup) as raised:
        refusal(path, b"\0" * 32)
    assert raised.group_contains(UsageError, match="changed")
