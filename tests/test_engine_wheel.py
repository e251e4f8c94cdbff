"""The wheel from `make engine-wheel` gives a new environment the patched engine, without Rust."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from sandbox.advisories.engine import buildable_engine

pytestmark = [pytest.mark.slow("engine"), pytest.mark.timeout(3_600)]

ROOT = Path(__file__).parents[1]
UV = str(Path(sys.executable).with_name("uv"))


def run(*words, **options):
    words = list(map(str, words))
    return subprocess.run(words, capture_output=True, text=True, check=False, **options)


def must(*words, **options):
    done = run(*words, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_installing_the_wheel_switches_to_the_patched_engine(tmp_path):
    engine = must(sys.executable, ROOT / ".ci/engine_wheel.py", tmp_path).strip()
    python = tmp_path / "fresh/bin/python"
    must(UV, "venv", "--python", sys.executable, tmp_path / "fresh")
    must(UV, "pip", "install", "--python", python, ROOT)
    without_rust = os.environ | {"PATH": os.defpath, "AKSHI_HOME_DIR": str(tmp_path / "home")}
    node = (python.with_name("akshi-node"),)
    options = {"env": without_rust, "cwd": tmp_path}
    must(*node, "init", **options)
    assert run(*node, "advisories", "check", **options).returncode == 5

    must(UV, "pip", "install", "--python", python, engine)
    must(*node, "advisories", "check", **options)
    assert f"wasmtime {buildable_engine()}, built" in must(*node, "doctor", **options)
    echo = ROOT / "examples/agents/echo.wasm"
    assert "hello" in must(*node, "agents", "dev", echo, "hello", "--once", **options)

    must(UV, "pip", "uninstall", "--python", python, "akshi-mesh-engine")
    assert run(*node, "advisories", "check", **options).returncode == 5
