"""The page that a watcher reads before it prompts, against a mock host and the real reader."""

import json
import runpy

import pytest

from sandbox.builtin import FOLDER
from tests.sandbox.reader.in_process import fetch_handler
from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]
URL = "https://a.example/news"


def watch(guest, body, *, status=200, previous=None):
    """Return the `WatchedPage` of a run, which follows the quiet run `previous` if given."""
    from akshi_assistant.tools.grants import Grants
    from akshi_assistant.tools.reminders import WATCHED_PAGE

    def fetch(request):
        if json.loads(request)["url"] != URL:
            return fetch_handler()(request)
        headers = {"content-type": "text/html", "location": "/other"}
        return json.dumps({"status": status, "headers": headers, "url": URL, "body": body})

    akshi, testing = guest
    testing.host({"http-fetch.fetch": fetch})
    parts = [{"text": f"Check the news.\n{WATCHED_PAGE}{URL}"}]
    if previous is not None:
        parts.append({"text": previous.digest_suffix().strip().partition("\n")[0]})
    # An import would stay cached, and refer to the SDK of an earlier test.
    page_class = runpy.run_path(str(FOLDER / "assistant/watched_page.py"))["WatchedPage"]
    return page_class(akshi.Task("1", "me", parts), Grants(has_web=True).tools())


@pytest.mark.parametrize("text", ["Sold out", "Not read: 3 messages", "The page has moved up"])
def test_page_is_unchanged_only_with_the_same_text(guest, text):
    first = watch(guest, text)
    assert text in first.task.text
    assert watch(guest, text, previous=first).is_unchanged
    assert not watch(guest, "In stock", previous=first).is_unchanged


@pytest.mark.parametrize("status", [301, 503])
def test_redirect_or_error_is_left_to_the_model(guest, status):
    page = watch(guest, "Sorry", status=status)
    assert len(page.task.parts) == 1
    assert page.digest_suffix() == ""
