"""docs/howto/models.md works with a real local language model."""

import os
import tempfile
import threading
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from akshi_mesh.client import connect
from akshi_mesh.features.dashboard import operations as dashboard
from tests.akshi_mesh.gateways.dashboard.browser import CHROMIUM, PATIENT
from tests.akshi_mesh.gateways.dashboard.chat_page import say
from tests.howto import small_model
from tests.howto.model_tap import model_tap
from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs" / "howto" / "models.md")
PAGE_OF_CHAT = ROOT / "docs" / "reference" / "chat.md"
MODEL_MS = 240_000  # for one answer on a busy machine


def test_real_model_calls_tools_and_returns_structured_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = small_model.server()
    if server is None or not small_model.FILE.exists() or CHROMIUM is None:
        assert not os.environ.get("AKSHI_TOOLCHAINS"), "no model or browser: make model browser"
        pytest.skip("no model or browser: make model browser")
    with ExitStack() as stack:
        short = stack.enter_context(tempfile.TemporaryDirectory(prefix="akshi"))
        directory = Path(short).resolve()
        ports, keepers = ports_for([PAGE])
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
        bench = Workbench(PAGE, directory, ports)
        stack.callback(bench.close)
        bench.do(PAGE.steps[0])
        Path("model.gguf").symlink_to(small_model.FILE)
        assert os.system("akshi-node init > /dev/null") == 0
        serve, *steps, stop = PAGE.steps[1:]
        model_port = stack.enter_context(reserved_port()).getsockname()[1]
        may_end = stack.enter_context(model_tap(int(ports["8080"]), model_port))
        bench.do(replace(serve, typed=serve.typed.replace("--port 8080", f"--port {model_port}")))
        for step in steps:
            bench.do(step)
        chat_in_a_browser(directory / "home", may_end)
        bench.do(stop)


def chat_in_a_browser(home: Path, may_end: threading.Event) -> None:
    """The assistant of docs/reference/chat.md streams its answer and remembers the conversation."""
    Path("helper.py").write_text(Page.read(PAGE_OF_CHAT).files["helper.py"])
    assert os.system("akshi-node agents add helper.py --cap inference < /dev/null") == 0
    with connect(home=home) as node, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--disable-gpu"])
        page = browser.new_page()
        page.set_default_timeout(MODEL_MS)
        expect.set_options(timeout=MODEL_MS)
        page.add_init_script(PATIENT)
        page.goto(node.call(dashboard.open_).url)
        page.get_by_role("link", name="Chat", exact=True).click()
        page.get_by_role("link", name="helper").click()
        answers = page.locator(".message:not(.own, [aria-busy]) .prose")
        may_end.clear()
        say(page, "My name is Ingrid. Name three fruits.")
        page.wait_for_selector("[aria-busy] .prose > *")
        may_end.set()
        expect(answers).to_have_count(1)
        say(page, "What is my name?")
        expect(answers.nth(1)).to_contain_text("Ingrid")
        browser.close()
