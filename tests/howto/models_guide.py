"""Follow docs/howto/models.md with a real local language model."""

import os
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from tests.howto import small_model
from tests.howto.model_tap import model_tap
from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for
from tests.testnet.pair import reserved_port


@contextmanager
def followed(
    page: Page, monkeypatch: pytest.MonkeyPatch, kind: type[Workbench] = Workbench
) -> Iterator[tuple[Path, threading.Event]]:
    """Yield the node's home before the page stops it, and the event that lets an answer end."""
    server = small_model.server()
    if server is None or not small_model.FILE.exists():
        assert not os.environ.get("AKSHI_TOOLCHAINS"), "no model: make model"
        pytest.skip("no model: make model")
    with ExitStack() as stack:
        short = stack.enter_context(tempfile.TemporaryDirectory(prefix="akshi"))
        directory = Path(short).resolve()
        ports, keepers = ports_for([page])
        for keeper in keepers:
            stack.enter_context(keeper)
        monkeypatch.chdir(directory)
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        monkeypatch.setenv("PYTHONUNBUFFERED", "1")
        monkeypatch.setenv("LLAMA_ARG_THREADS", "1")  # more threads would contend on a busy machine
        monkeypatch.setenv("LLAMA_ARG_N_PREDICT", "100")  # a small model may never end
        monkeypatch.setenv("LLAMA_ARG_TOP_K", "1")  # the same answer each time
        folders = (str(ROOT / ".venv/bin"), str(Path(server).parent), os.environ["PATH"])
        monkeypatch.setenv("PATH", os.pathsep.join(folders))
        bench = kind(page, directory, ports)
        stack.callback(bench.close)
        bench.do(page.steps[0])
        Path("model.gguf").symlink_to(small_model.FILE)
        assert os.system("akshi-node init > /dev/null") == 0
        serve, *steps, stop = page.steps[1:]
        model_port = stack.enter_context(reserved_port()).getsockname()[1]
        may_end = stack.enter_context(model_tap(int(ports["8080"]), model_port))
        bench.do(replace(serve, typed=serve.typed.replace("--port 8080", f"--port {model_port}")))
        for step in steps:
            bench.do(step)
        yield directory / "home", may_end
        bench.do(stop)
