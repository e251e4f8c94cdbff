"""An editor's mentions keep their place in the sentence, their path and their lines."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.assistant.chat.editor_prompt import EditorPrompt

SHOP = "file:///home/ann/shop"


def text(words):
    return {"type": "text", "text": words}


def embedded(uri):
    return {"type": "resource", "resource": {"uri": uri, "text": "class Cart: ..."}}


def link(uri):
    return {"type": "resource_link", "uri": uri, "name": "x"}


def read(*blocks):
    return EditorPrompt.read(blocks, "/home/ann/shop")


def test_mentions_stay_in_their_sentence():
    cart = embedded(f"{SHOP}/cart/models.py?symbol=Cart#L10:20")
    prompt = read(text("Move "), cart, text(" into "), embedded(f"{SHOP}/orders/models.py"))
    assert prompt.text == "Move cart/models.py:10-20 (Cart) into orders/models.py"
    assert [(file.name, file.content) for file in prompt.files] == [
        ("models.py", b"class Cart: ...")
    ] * 2


@pytest.mark.parametrize(
    ("uri", "words", "name"),
    [
        (f"{SHOP}/cart/", "cart/", "cart"),
        (f"{SHOP}/", "./", "shop"),
        (f"{SHOP}/a%20b%23.md#L7:7", "a b#.md:7", "a b#.md"),
        (f"{SHOP}/a.py#L3-L9", "a.py:3-9", "a.py"),
        (f"{SHOP}ping/list.txt", "/home/ann/shopping/list.txt", "list.txt"),
        ("file://localhost/home/ann/shop/a.py", "a.py", "a.py"),
        ("zed:///agent/selection?path=/home/ann/shop/a.py#L1:2", "a.py:1-2", "a.py"),
        ("https://example.org/a?b=c#L1", "https://example.org/a?b=c#L1", "a"),
    ],
)
def test_mention_path_is_relative_to_session_directory(uri, words, name):
    assert read(link(uri)).text == read(embedded(uri)).text == words
    assert [file.name for file in read(embedded(uri)).files] == [name]


def test_adjacent_blocks_are_separated_by_whitespace():
    a, b = link(f"{SHOP}/a.py"), link(f"{SHOP}/b.py")
    assert read(text("See"), a, b, text("now")).text == "See a.py b.py now"
    assert read(text("It ("), a, text(")."), text("Next.")).text == "It (a.py).\nNext."


def test_image_is_mentioned_in_text_only_if_it_has_uri():
    pasted = {"type": "image", "data": "AAAA", "mimeType": "image/png"}
    prompt = read(text("Compare "), pasted | {"uri": f"{SHOP}/doc/shot.png"}, pasted)
    assert prompt.text == "Compare doc/shot.png"
    assert [file.name for file in prompt.files] == ["shot.png", "image"]


PIECES = st.sampled_from(["file://", "zed:", "/", "?", "#", "L1", ":", "path=", "%", "[", "\ud800"])


@settings(max_examples=100, derandomize=True)
@given(st.lists(PIECES).map("".join), st.lists(PIECES).map("".join))
def test_any_uri_yields_valid_text_and_file_name(uri, cwd):
    prompt = EditorPrompt.read([text("See "), embedded(uri)], cwd)
    assert prompt.text.encode().startswith(b"See ")
    assert prompt.files[0].name.encode()
