"""An `Assistant` that opts in shows its model the images of recent turns."""

import base64
import json
from unittest.mock import Mock

import pytest

from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture
from tests.sandbox.stored_conversation import StoredConversation

GONE = "no longer shown"


def photo(name, size_bytes=0):
    data = name.encode().ljust(size_bytes)
    return {"raw": base64.b64encode(data).decode(), "mediaType": "image/jpeg"}


class Chat(StoredConversation):
    """A conversation whose model raises `refusal`, if it is set, for a prompt with an image."""

    def __init__(self, guest, **options):
        super().__init__(guest, self._answer)
        self.assistant = self.akshi.Assistant("You help.", **options)
        self.prompts = []
        self.refusal = None

    def _answer(self, request):
        self.prompts.append(request["messages"])
        if self.refusal and self.shown:
            raise self._testing.Refusal(*self.refusal)
        return {"text": "Done.", "model": "m", "finish": "stop"}

    def ask(self, *parts):
        return self.say(self.assistant, *parts)

    @property
    def shown(self):
        images = [image for message in self.prompts[-1] for image in message.get("images", ())]
        return [base64.b64decode(image["raw"]).decode().strip() for image in images]


@pytest.fixture
def chat(guest):
    return Chat(guest, earlier_images=True)


def test_follow_up_has_the_image_in_the_turn_that_brought_it(chat):
    chat.ask("What is this?", photo("receipt"))
    chat.ask("What is the total?")
    _, first, _, follow_up = chat.prompts[-1]
    assert first["images"] == [photo("receipt")]
    assert "images" not in follow_up
    assert chat.notices == []


@pytest.mark.parametrize("options", [{}, {"earlier_images": True, "history": False}])
def test_earlier_images_need_the_option_and_history(guest, options):
    chat = Chat(guest, **options)
    chat.ask("What is this?", photo("receipt"))
    chat.ask("What is the total?")
    assert chat.shown == []
    assert GONE not in json.dumps(chat.prompts)


def test_image_leaves_after_five_turns_and_both_sides_are_told(chat):
    chat.ask(photo("receipt"))
    for _ in range(5):
        chat.ask("And?")
    assert (chat.shown, chat.notices) == (["receipt"], [])
    for _ in range(2):
        chat.ask("And?")
    assert chat.shown == []
    assert GONE in chat.prompts[-1][1]["content"]
    assert len(chat.notices) == 1


def test_earlier_images_only_fill_what_the_new_ones_leave_of_eight(chat):
    chat.ask(*map(photo, "abcdefg"))
    chat.ask(*map(photo, "xyz"))
    assert chat.shown == list("cdefgxyz")


def test_image_that_is_sent_again_is_shown_once(chat):
    chat.ask(photo("receipt"))
    chat.ask(photo("receipt"))
    assert (chat.shown, chat.notices) == (["receipt"], [])


@pytest.mark.parametrize("size_bytes", [6_000_000, 1_000], ids=["too large", "deleted"])
def test_image_that_cannot_be_loaded_does_not_fail_the_turn(guest, size_bytes):
    akshi, testing = guest
    url = f"akshi-blob:raw/bafkrei{'a' * 52}/{size_bytes}"
    history = [
        {"role": "ROLE_USER", "parts": [{"url": url, "mediaType": "image/png"}]},
        {"role": "ROLE_AGENT", "parts": [{"text": "A receipt."}]},
    ]
    fetched = []

    def fetch(request):
        fetched.append(request)
        raise testing.Refusal("invalid", "no such blob")

    testing.host(
        {
            "task.history": lambda _: json.dumps(history),
            "task.progress": lambda _: "",
            "http-fetch.fetch": fetch,
            "inference.prompt": lambda request: json.dumps(
                {"text": request, "model": "m", "finish": "stop"}
            ),
        }
    )
    assistant = akshi.Assistant("You help.", earlier_images=True, stream=False)
    assert GONE in assistant.run(akshi.Task("1", "ann", [{"text": "The total?"}]))
    assert ("hold-earlier-file" in str(fetched)) == (size_bytes == 1_000)


@pytest.mark.parametrize(
    "refusal",
    [
        ("invalid", "unknown variant"),
        ("invalid", "context_length_exceeded"),
    ],
)
def test_model_that_rejects_the_image_still_gets_the_whole_history(chat, refusal):
    chat.ask("What is this?", photo("receipt"))
    chat.refusal = refusal
    assert chat.ask("Thanks") == "Done."
    assert "What is this?" in chat.prompts[-1][1]["content"]
    assert GONE in chat.prompts[-1][1]["content"]
    assert len(chat.notices) == 1


def test_large_photo_returns_as_the_readers_smaller_copy(chat, monkeypatch):
    def fetch(request):
        asked = json.loads(request)
        if asked["url"].endswith("/hold-earlier-file"):
            result = True
        elif asked["url"].endswith("/part") and json.loads(asked["body"])["as"] == "image":
            sections = [{"text": photo("copy")["raw"]}]
            result = {"sections": sections, "notes": [], "next": None, "kind": "", "pages": 0}
        else:
            return stored_fetch(request)
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(result)})

    stored_fetch = chat._fetch
    monkeypatch.setattr(chat, "_fetch", fetch)
    large = {"url": f"akshi-blob:raw/bafkrei{'a' * 52}/9000000", "mediaType": "image/jpeg"}
    chat._begin()
    chat._end([large], "A receipt.")
    chat.ask("The total?")
    assert chat.shown == ["copy"]


def test_png_of_exactly_the_large_size_is_not_scaled_down(guest, monkeypatch):
    from akshi_assistant import earlier_images
    from akshi_assistant.history import Turn

    akshi, _ = guest
    monkeypatch.setattr(earlier_images, "call_node", lambda *_: True)
    monkeypatch.setattr(earlier_images, "smaller_copy", lambda _: None)  # it takes only JPEG
    monkeypatch.setattr(akshi.files, "image", lambda _: photo("original"))
    url = f"akshi-blob:raw/bafkrei{'a' * 52}/{earlier_images.LARGE_BYTES}"
    turn = Mock(Turn, files=[{"url": url, "mediaType": "image/png"}], images=[])
    earlier_images.load_earlier_images([turn], [])
    assert turn.images == [photo("original")]


def test_outage_is_not_retried_without_the_image(chat):
    chat.ask(photo("receipt"))
    chat.refusal = ("unavailable", "connection refused")
    assert chat.ask("The total?") is None
    assert len(chat.prompts) == 2
