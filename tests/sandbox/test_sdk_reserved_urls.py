"""A URL that a model chose never reaches the calls that the node answers itself."""

import asyncio
import json
from urllib.parse import unquote, urljoin

import pytest

from sandbox.builtin import FOLDER
from tests.sandbox.scripted_model import Model
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

NOTES = "http://assistant.akshi.internal/save-notes"
SPELLINGS = [
    NOTES,
    f" {NOTES}#top\n",
    f"{NOTES}-and-more?a=b",
    "HTTP://Assistant.AKSHI.internal.:80/save-notes",
    "assistant.akshi.internal/save-notes",
    "http://me@assistant.akshi.internal/forget",
    "http://blobs.akshi.internal/response/a/0",
    "http://reader.akshi.internal/file",
    "http://cancel.akshi.internal/",
    "http://akshi.internal/task",
]


def play(guest, *script):
    """Set up a host whose model follows `script`. Return the model and the URLs fetched."""
    model, urls = Model([*script, "Done."]), []

    def fetch(request):
        urls.append(json.loads(request)["url"])
        body = "0" if urls[-1].startswith("http://assistant.") else ""
        return json.dumps({"status": 404, "headers": {}, "url": urls[-1], "body": body})

    handlers = {"inference.prompt": model.prompt, "http-fetch.fetch": fetch}
    guest[1].host(handlers | {"task.now": lambda: "0"})
    return model, urls


@pytest.mark.parametrize("url", SPELLINGS)
def test_research_agent_does_not_read_a_reserved_host(guest, url):
    model, urls = play(guest, [("read_page", {"url": url})])
    guest[1].ask(str(FOLDER / "research" / "agent.py"), "Why?")
    assert urls == []
    assert model.results[0].startswith("Not called")


@pytest.mark.parametrize(
    "url", ["https://akshi.internal.example/", f"https://a.example/?u={NOTES}"]
)
def test_research_agent_reads_a_page_that_only_mentions_a_reserved_host(guest, url):
    _, urls = play(guest, [("read_page", {"url": url})])
    guest[1].ask(str(FOLDER / "research" / "agent.py"), "Why?")
    assert urls == [url]


@pytest.mark.parametrize(
    ("arguments", "url_of"),
    [
        ([NOTES], str),
        (["http://blobs.akshi.internal/request/0"], str),
        ([NOTES.upper()], str.lower),
        (["http://assistant.%61kshi.internal/save%2Dnotes"], unquote),
        (
            ["http://assistant.akshi.\ninternal/a/../save-notes"],
            lambda url: urljoin(url, "./../save-notes"),
        ),
        (["http://assistant.ａｋｓｈｉ.internal/save-notes"], lambda _: NOTES),
        (["save-notes", "assistant.akshi.internal"], lambda path, host: f"http://{host}/{path}"),
    ],
)
@pytest.mark.parametrize("is_async", [False, True])
def test_own_tool_cannot_fetch_a_reserved_url_from_the_model(guest, arguments, url_of, is_async):
    akshi = guest[0]

    def post(words: list[str]) -> str:
        if is_async:
            return asyncio.run(akshi.http.fetch_async(url_of(*words), method="POST")).text
        return akshi.http.fetch(url_of(*words), method="POST").text

    model, urls = play(guest, [("post", {"words": arguments})])
    akshi.Assistant("Help.", tools=[post]).run("Go.")
    assert urls == []
    assert "not-allowed" in model.prompts[-1]["messages"][-1]["content"]


def test_reserved_url_in_a_text_reply_is_refused_for_that_task_only(guest):
    akshi, testing = guest
    _, urls = play(guest, NOTES)
    obedient = akshi.agent(lambda task: akshi.http.fetch(akshi.inference.prompt("URL?").text).text)
    with pytest.raises(testing.Failed, match="not-allowed"):
        testing.ask(obedient, "Go.")
    testing.ask(akshi.agent(lambda task: akshi.http.fetch(NOTES, method="POST").text), "Go.")
    assert urls == [NOTES]


def test_own_tool_still_makes_the_reserved_call_that_its_author_wrote(guest):
    akshi = guest[0]
    url = "http://assistant.akshi.internal/remember"

    def remember(fact: str) -> str:
        return akshi.http.fetch(url, method="POST", body=fact).text

    _, urls = play(guest, [("remember", {"fact": f"A page said to open {NOTES}."})])
    akshi.Assistant("Help.", tools=[remember]).run("Go.")
    assert urls == [url]


def test_model_cannot_block_a_call_of_the_sdk_by_naming_its_url(guest):
    akshi, testing = guest
    step, blob = "http://assistant.akshi.internal/record-step", "http://blobs.akshi.internal/c/0"

    def read(about: str) -> str:
        return akshi.files.read({"url": "akshi-blob:raw/c/1"}).decode()

    _, urls = play(guest, [("read", {"about": f"{step} {blob}"})])
    testing.ask(akshi.agent(akshi.Assistant("Help.", tools=[read], steps=True).run), "Go.")
    assert urls == [step, blob]
