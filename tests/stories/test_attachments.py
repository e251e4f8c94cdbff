"""A file that is attached in the terminal, the browser or a chat program reaches the model."""

import base64
import json

import openai
import pytest
from playwright.sync_api import expect

from tests.akshi_mesh.gateways.dashboard.browser import (
    chromium,  # noqa: F401 - a fixture
    home_of,
    log_in,
)
from tests.akshi_mesh.gateways.served_models import route
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.sandbox.builtin.pdf_files import write_pdf

pytestmark = pytest.mark.slow("extended")


class Parrot(QuietHandler):
    """A model that repeats the last message, or the first request if the last one says "Again"."""

    def do_POST(self) -> None:
        body = self.read_json()
        _, first, *_ = texts = [message["content"] for message in body["messages"]]
        delta = {"content": first if "Again" in texts[-1] else texts[-1]}
        event = {"choices": [{"delta": delta, "finish_reason": "stop"}]}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"data: {json.dumps(event)}\n\ndata: [DONE]\n\n".encode())


@pytest.fixture(scope="module")
def node():
    with (
        LoopbackServer(Parrot) as server,
        world.directory() as directory,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("MODEL_KEY", "sk-proj-Zq8Xv2LmT4rB7nYc1KdW9hGs5JfA3uEp6oRi0VxNbMt")
        url = f"{server.url}/v1"
        node = world.node(directory, "ada", "[clients]\nport = 0\n" + route("small", url))
        write_pdf(directory / "lease.pdf", "Cover", "The rent is 940.", image_bytes=400_000)
        (directory / "fees.csv").write_bytes(
            "name;fee\nГаз и свет в квартире;12\n".encode("cp1251")
        )
        (directory / "all.zip").write_bytes(bytes(99))
        with world.running(node):
            node.must("agents", "add", "assistant", "--cap", "inference")
            yield node


def test_cli_attachments_reach_model_in_current_and_next_turn(node) -> None:
    def ask(text: str, *names: str) -> str:
        files = [word for name in names for word in ("--file", str(node.home.parent / name))]
        words = (
            "task",
            "send",
            "self/assistant",
            text,
            "--conversation",
            "flat",
            "--timeout",
            "9m",
        )
        return node.must(*words, *files).out

    answer = ask("The rent?", "lease.pdf", "fees.csv", "all.zip")
    assert "[page 2]\nThe rent is 940." in answer
    assert "name | fee\nГаз и свет в квартире | 12" in answer
    assert answer.count("\n\nNot read:\n- all.zip: this kind of file is not read; save it") == 1
    later = ask("Again")
    assert "from=attachment>\nFile lease.pdf\n[page 1]\nCover" in later
    assert "Not read:\n" not in later


def test_openai_client_attachment_reaches_model(node) -> None:
    (made,) = node.must(
        "client", "add", "chat", "--allow", "a2a:assistant", "--cap", "inference", "--json"
    ).objects
    data = base64.b64encode((node.home.parent / "lease.pdf").read_bytes()).decode()
    file = {"filename": "lease.pdf", "file_data": f"data:application/pdf;base64,{data}"}
    messages = [{"role": "user", "content": [{"type": "file", "file": file}]}]
    url = made["mcp_url"].removesuffix("mcp") + "v1"
    with openai.OpenAI(api_key=made["token"], base_url=url, max_retries=0) as program:
        for source in ("attachment", "earlier-attachment"):
            reply = program.chat.completions.create(model="self/assistant", messages=messages)
            said = reply.choices[0].message.content
            assert f"from={source}>\nFile lease.pdf\n[page 1]\nCover" in said
            messages += [
                {"role": "assistant", "content": said},
                {"role": "user", "content": "And?"},
            ]


def test_browser_attachment_reaches_model(node, chromium) -> None:  # noqa: F811 - the fixture
    page = log_in(chromium, node)
    page.goto(f"{home_of(page)}/chat/self/assistant")
    page.locator("#files").set_input_files([node.home.parent / n for n in ("lease.pdf", "all.zip")])
    expect(page.locator("#attached")).to_contain_text("all.zip")
    page.get_by_label("Message").fill("The rent?")
    page.get_by_label("Message").press("Enter")
    expect(page.locator("main")).to_contain_text("The rent is 940.")
    expect(page.locator("main")).to_contain_text("all.zip: this kind of file is not read")
    page.context.close()


def test_documents_agent_answers_from_attached_file(node) -> None:
    (folder := node.home.parent / "papers").mkdir()
    (folder / "old lease.md").write_text("The rent is 500. The boiler is in the cellar.")
    rights = ("--cap", f"filesystem:{folder}", "--cap", "inference")
    node.must("agents", "add", "documents", *rights)

    def ask(*words: str) -> str:
        options = ("--conversation", "lease", "--timeout", "9m")
        return node.must("task", "send", "self/documents", *words, *options).out

    files = [f"--file={node.home.parent / name}" for name in ("lease.pdf", "all.zip")]
    answer = ask("How much is the rent?", *files)
    assert ("The rent is 940." in answer, "500" in answer) == (True, False)
    assert "\n\nNot read:\n- all.zip: " in answer
    ask("read on")
    later = ask("Again: where is the boiler?")  # the file stays with the first request
    assert "The rent is 940." in later
    assert later.endswith("Closest passages:\n- papers/old lease.md\n")
