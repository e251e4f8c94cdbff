"""A host call accepts a value at its limit, and refuses the next larger one."""

import pytest

from sandbox.capabilities import (
    base,
    blobs,
    conversation,
    filesystem,
    http_fetch,
    journal,
    mcp,
    spend,
)
from sandbox.capabilities.filesystem import GuestPath
from sandbox.errors import ActFailed, MalformedInput

CHARGE = {"amount_micros": 1, "currency": "EUR", "rail": "ledger", "payee": "shop"}


def post(**more):
    return http_fetch.read_fetch({"url": "https://a.example/", "method": "POST", **more})


def post_headers(chars):
    """Send headers that take `chars` characters, with the four around each value."""
    whole, rest = divmod(chars - 1, 1_000)
    sizes = [1_000] * (whole - 1) + [1_001 + rest]
    return post(headers={f"x{at:02}": "a" * (size - 7) for at, size in enumerate(sizes)})


def put_blob(size_bytes):
    url = f"{blobs.ORIGIN.decode()}{1 << 24}/0"
    return blobs.UseBlob.read({"url": url, "method": "PUT", "body": "a" * size_bytes})


def path_of(size_bytes):
    return GuestPath.parse((("/" + "a" * 200) * size_bytes)[:size_bytes])


def nested_arguments(chars):
    depth, rest = divmod(chars - 1, 10)
    arguments = {"a" * (rest + 1): 1}
    for _ in range(depth):
        arguments = {"a" * 9: arguments}
    return mcp.fields_of(arguments)


def ask(timeout_ms):
    return conversation.AskSender.read({"parts": [{"text": "?"}], "timeout_ms": timeout_ms})


def non_ascii_keys(chars):
    letters = "".join(chr(0x4E00 + at) for at in range(chars))
    return mcp.fields_of({letters[at : at + 64]: 1 for at in range(0, chars, 64)})


LIMITS = {
    "entry text": (base.TEXT_BYTES_MAX, lambda size: base.entry_text("a" * size)),
    "blob piece": (blobs.CALL_BYTES_MAX, put_blob),
    "question timeout": (conversation.TIMEOUT_MS_MAX, ask),
    "path depth": (filesystem.PARTS_MAX, lambda count: GuestPath.parse("/a" * count)),
    "file name": (filesystem.PART_BYTES_MAX, lambda size: GuestPath.parse("/" + "a" * size)),
    "path": (filesystem.PATH_BYTES_MAX, path_of),
    "offset": (
        filesystem.OFFSET_DIGITS_MAX,
        lambda digits: filesystem.ReadPiece.read("/a/b", "1" * digits, 1),
    ),
    "body": (http_fetch.INLINE_BYTES_MAX, lambda size: post(body="a" * size)),
    "header count": (
        http_fetch.HEADERS_MAX,
        lambda count: post(headers={f"x{at}": "a" for at in range(count)}),
    ),
    "header": (http_fetch.HEADER_CHARS_MAX, lambda size: post(headers={"x": "a" * size})),
    "all headers": (http_fetch.HEADERS_CHARS_MAX, post_headers),
    "query": (journal.QUERY_CHARS_MAX, lambda size: journal.read_find({"query": "a" * size})),
    "results": (journal.ANSWER_BYTES_MAX, lambda size: journal._fitting("a" * size)),
    "argument key": (mcp.KEY_CHARS_MAX, lambda size: mcp.fields_of({"-" + "A" * (size - 1): 1})),
    "argument count": (
        mcp.FIELDS_MAX,
        lambda count: mcp.fields_of({f"a{at}": 1 for at in range(count)}),
    ),
    "non-ASCII argument keys": (mcp.FOLDED_CHARS_MAX, non_ascii_keys),
    "argument path": (mcp.FIELD_CHARS_MAX, nested_arguments),
    "memo": (spend.MEMO_CHARS_MAX, lambda size: spend.read_charge(CHARGE | {"memo": "a" * size})),
}


@pytest.mark.parametrize("name", LIMITS)
def test_limit_is_inclusive(name):
    limit, use = LIMITS[name]
    use(limit)
    with pytest.raises((MalformedInput, ActFailed)):
        use(limit + 1)


def test_search_may_ask_for_a_single_hit():
    assert journal.read_find({"query": "a", "limit": 1}).limit == 1


def test_offset_must_have_ascii_digits():
    with pytest.raises(MalformedInput):
        filesystem.ReadPiece.read("/a/b", "\N{ARABIC-INDIC DIGIT ONE}", 1)


def test_question_with_options_needs_no_timeout():
    question = ask(None)
    assert (question.may_end, question.timeout_ms) == (True, None)
