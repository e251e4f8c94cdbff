"""Install Ollama and two small models for the benchmark, and run that server.

Both models are licensed under Apache 2.0. They are downloaded from their publishers, converted,
and quantized to 4 bits. Everything is kept in the user's cache, where it takes 5 GB.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from bench.gguf import convert

MODELS: Final = {
    "granite": "ibm-granite/granite-3.3-2b-instruct",
    "smollm3": "HuggingFaceTB/SmolLM3-3B",
}
CACHE: Final = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "akshi/ollama"
ADDRESS: Final = "127.0.0.1:11439"  # not Ollama's default, which the user's own server may have
START_S: Final = 60
_PROGRAMS: Final = {"ollama": "ollama=0.24=cpu*", "llama": "llama.cpp=9222=cpu*"}
_HUB_CLIENT: Final = "huggingface-hub==2.8.0"
_OLLAMA: Final = CACHE / "ollama/bin/ollama"
_PROMPT_LOG_LINE: Final = re.compile(r'"loading cache slot".* prompt=(\d+) .*remaining=(\d+)')
_ENVIRONMENT: Final = {
    "HOME": str(CACHE),
    "OLLAMA_HOST": ADDRESS,
    "OLLAMA_NO_CLOUD": "1",
    "OLLAMA_DEBUG": "1",  # logs how much of each prompt was cached
}


@contextmanager
def serving(log: Path) -> Iterator[None]:
    """Run the server during the block."""
    with (
        log.open("wb") as output,
        subprocess.Popen([_OLLAMA, "serve"], env=_ENVIRONMENT, stdout=output, stderr=output) as run,
    ):
        try:
            _wait_until_serving(log)
            yield
        finally:
            run.terminate()


def _wait_until_serving(log: Path) -> None:
    for _ in range(START_S):
        with suppress(OSError), urllib.request.urlopen(f"http://{ADDRESS}"):
            return
        time.sleep(1)
    sys.exit(f"Ollama did not start within {START_S} s:\n{log.read_text()}")


class PromptSize(NamedTuple):
    tokens: int
    uncached: int  # the tokens that the server had to process


def prompt_sizes(log: Path) -> list[PromptSize]:
    """Return the size of each prompt so far."""
    found = _PROMPT_LOG_LINE.findall(log.read_text())
    return [PromptSize(int(tokens), int(uncached)) for tokens, uncached in found]


def install() -> None:
    """Install whatever is missing."""
    for name, package in _PROGRAMS.items():
        if not (CACHE / name).exists():
            _run(
                "micromamba", "create", "-y", "-q", "-p", CACHE / name, "-c", "conda-forge", package
            )
    for name in MODELS:
        if not any(CACHE.glob(f".ollama/models/manifests/*/*/{name}")):
            with tempfile.TemporaryDirectory(dir=CACHE) as folder:
                _add_model(name, Path(folder))


def _add_model(name: str, folder: Path) -> None:
    uv = Path(sys.executable).with_name("uv")
    wanted = ("--include", "*.json", "--include", "*.safetensors")
    download = ("hf", "download", "--quiet", MODELS[name], *wanted, "--local-dir", folder)
    _run(uv, "tool", "run", "--from", _HUB_CLIENT, *download)
    convert(folder, folder / "whole.gguf", {})
    _run(CACHE / "llama/bin/llama-quantize", folder / "whole.gguf", folder / "small.gguf", "q4_k_m")
    template = Path(__file__).with_name(f"{name}.Modelfile").read_text("utf-8")
    (folder / "Modelfile").write_text(f"FROM ./small.gguf\n{template}", "utf-8")
    with serving(folder / "log"):
        command = (_OLLAMA, "create", name, "-f", folder / "Modelfile")
        subprocess.run(command, env=_ENVIRONMENT, check=True)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")


if __name__ == "__main__":
    install()
