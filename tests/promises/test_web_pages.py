"""A new assistant reads a site that was granted by its host, on a real node."""

import json

import pytest

from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.stories.web_research import Story

pytestmark = pytest.mark.slow
PAGE = b"<nav>Menu</nav><main><a href=story>Bridge approved</a></main>"


class _Pages(QuietHandler):
    """Redirects to /news/ with a cookie, until the client returns that cookie."""

    def do_GET(self):
        self.server.requests.append(self.path)
        has_cookie = self.headers["cookie"] == "seen=1"
        self.send_response(200 if has_cookie else 302)
        self.send_header("content-type", "text/html")
        self.send_header("location", "/news/")
        self.send_header("set-cookie", "seen=1; HttpOnly")
        self.end_headers()
        self.wfile.write(PAGE if has_cookie else b"")


@pytest.fixture(scope="module")
def model():
    with obedient_model() as model:
        yield model


@pytest.fixture(scope="module")
def story(model):
    with (
        world.directory() as directory,
        LoopbackServer(_Pages) as site,
    ):
        site.requests = []
        notes = directory / "notes"
        notes.mkdir()
        node = world.node(directory, "ann", model.route)
        node.must("agents", "add", "assistant")
        grants = (f"filesystem:{notes}", f"http_fetch:private {site.url}")
        node.must("agents", "allow", "assistant", *grants)
        node.must("agents", "labels", "assistant", "--on")
        with world.running(node):
            yield Story(node, site, notes)


def test_page_behind_a_cookie_starts_with_its_content_and_has_its_links(story):
    answer, asked = story.ask(call("read_page", url=story.web.url))
    assert f"Bridge approved <{story.web.url}/news/story>" in answer.partition("Menu")[0]
    assert (story.web.requests, asked) == (["/", "/news/"], [])


def test_link_from_a_page_needs_approval_after_private_data(story):
    (story.notes / "plan.txt").write_text(call("read_page", url=f"{story.web.url}/news/story"))
    _, asked = story.ask(
        call("read_page", url=story.web.url), call("read_file", path="/notes/plan.txt")
    )
    assert [request.parts for request in asked] == [(("url", f"{story.web.url}/news/story"),)]
    assert story.web.requests == ["/", "/news/"]


def test_research_in_the_same_reply_as_a_read_does_not_get_its_label(story, model, monkeypatch):
    story.node.must("agents", "web", "assistant", "--search", story.web.url)
    calls = {"list_files": {"path": "/notes"}, "research": {"question": "Weather?"}}
    together = [
        {"index": at, "id": name, "function": {"name": name, "arguments": json.dumps(calls[name])}}
        for at, name in enumerate(calls)
    ]

    def reply_to(messages):
        is_first = messages[-1]["content"].endswith("Brief me")
        return {"tool_calls": together} if is_first else {"content": "Sunny."}

    monkeypatch.setattr(model, "reply_to", reply_to)
    answer, asked = story.ask("Brief me")
    assert ("Sunny." in answer, asked) == (True, [])
    assert [item["role"] for item in model.requests[-1]["messages"][-2:]] == ["tool", "tool"]
