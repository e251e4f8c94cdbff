"""Secrets are found in every documented encoding, however the stream is chunked."""

import base64
import itertools
import json
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.rules import secrets
from sandbox.rules.secrets import MARK, SCAN_BYTES, Redactor, Search, Watch

# Every third character is one that base64 writes with + or /.
TOKEN = "sk?li>e/4f+9Kq&7Zx<Q1w\"2e r3'T%5"
WATCH = Watch.over("token", TOKEN.encode())
OTHER = Watch.over("other", b"abababababababababab")


def found_in(watches: list[Watch], *texts: bytes) -> str | None:
    found = Search(watches).found(*texts)
    return found[0].name if found else None


def _lower(quoted: str) -> str:
    return "".join(
        c.lower() if quoted[max(0, n - 2) : n].count("%") else c for n, c in enumerate(quoted)
    )


SPELLED = {
    "raw": TOKEN,
    "base64": base64.b64encode(TOKEN.encode()).decode(),
    "base64 without padding": base64.b64encode(TOKEN.encode()).decode().rstrip("="),
    "base64 one in": base64.b64encode(b"x" + TOKEN.encode() + b"yz").decode(),
    "base64 two in": base64.b64encode(b"xy" + TOKEN.encode() + b"z").decode(),
    "urlsafe": base64.urlsafe_b64encode(TOKEN.encode()).decode(),
    "urlsafe one in": base64.urlsafe_b64encode(b"x" + TOKEN.encode()).decode(),
    "urlsafe two in": base64.urlsafe_b64encode(b"xx" + TOKEN.encode()).decode(),
    "base64 in a url": quote(base64.b64encode(TOKEN.encode()).decode(), safe=""),
    "base64 in php json": base64.b64encode(TOKEN.encode()).decode().replace("/", "\\/"),
    "percent": quote(TOKEN, safe=""),
    "percent in a path": quote(TOKEN),
    "percent lower": _lower(quote(TOKEN, safe="")),
    "percent whole": "".join(f"%{b:02X}" for b in TOKEN.encode()),
    "percent whole lower": "".join(f"%{b:02x}" for b in TOKEN.encode()),
    "form": quote_plus(TOKEN),
    "json": json.dumps(TOKEN)[1:-1],
    "json with slashes": json.dumps(TOKEN)[1:-1].replace("/", "\\/"),
    "json of go": json.dumps(TOKEN)[1:-1]
    .replace("<", "\\u003c")
    .replace(">", "\\u003e")
    .replace("&", "\\u0026"),
    "json of .net": TOKEN.replace("+", "\\u002B")
    .replace("&", "\\u0026")
    .replace("<", "\\u003C")
    .replace(">", "\\u003E")
    .replace('"', "\\u0022")
    .replace("'", "\\u0027"),
    "json whole": "".join(f"\\u{b:04x}" for b in TOKEN.encode()),
    "html": TOKEN.replace("&", "&amp;")
    .replace("<", "&lt;")
    .replace(">", "&gt;")
    .replace('"', "&quot;")
    .replace("'", "&#x27;"),
    "html text": TOKEN.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;"),
    "hex": TOKEN.encode().hex(),
    "hex upper": TOKEN.encode().hex().upper(),
}


@pytest.mark.parametrize("spelling", SPELLED)
def test_redactor_removes_every_encoding_of_a_secret(spelling: str) -> None:
    redactor = Redactor(Search([Watch.over("token", TOKEN.encode())]))
    spelled = SPELLED[spelling].encode()
    came = redactor.feed(b"before " + spelled + b" after") + redactor.finish()
    assert MARK in came
    assert redactor.hits == {"token": 1}
    # Base64 shares a character with the surrounding text. Nothing else of the secret remains.
    assert len(came) <= len(b"before " + MARK + b" after") + 8
    assert came.startswith(b"before ")
    assert came.endswith(b" after")


@pytest.mark.parametrize("spelling", SPELLED)
def test_leak_search_finds_every_encoding_of_a_secret(spelling: str) -> None:
    assert found_in([OTHER, WATCH], b"GET", b"q=" + SPELLED[spelling].encode()) == "token"


@pytest.mark.parametrize("spelling", SPELLED)
def test_redactor_removes_a_secret_that_arrives_byte_by_byte(spelling: str) -> None:
    padding = b"." * (2 * SCAN_BYTES - 9)  # so that a scan falls into the middle of it
    whole = padding + SPELLED[spelling].encode() + padding
    redactor = Redactor(Search([WATCH]))
    came = b"".join(redactor.feed(bytes([byte])) for byte in whole) + redactor.finish()
    once = Redactor(Search([WATCH]))
    assert came == once.feed(whole) + once.finish()
    assert MARK in came


def test_redactor_finds_a_secret_split_anywhere() -> None:
    """Try every split point, with a scan between the two parts."""
    one = Watch("token", (b"0123456789abcdef",))
    (spelling,) = one.spellings
    for before in (SCAN_BYTES, SCAN_BYTES + 7):
        for arrived in range(len(spelling) + 1):
            redactor = Redactor(Search([one, OTHER]))
            came = redactor.feed(b"." * before + spelling[:arrived])
            came += redactor.feed(spelling[arrived:] + b"!" * SCAN_BYTES) + redactor.finish()
            assert came == b"." * before + MARK + b"!" * SCAN_BYTES, arrived
            assert redactor.hits == {"token": 1}


def test_redactor_withholds_longest_encoding_until_its_last_byte() -> None:
    one = Watch("token", (b"0123456789abcdef",))
    for arrived in range(len(one.spellings[0]) + 1):
        redactor = Redactor(Search([one]))
        came = redactor.feed(b"." * SCAN_BYTES + one.spellings[0][:arrived])
        assert b"0" not in came
        came += redactor.feed(one.spellings[0][arrived:]) + redactor.finish()
        assert came == b"." * SCAN_BYTES + MARK


def test_mixed_percent_encoding_is_found_in_a_request() -> None:
    mixed = "".join(f"%{ord(c):02x}" if n % 3 or c == "%" else c for n, c in enumerate(TOKEN))
    assert found_in([WATCH], b"/x?y=" + mixed.encode()) == "token"


def test_leak_search_finds_nothing_in_a_clean_request() -> None:
    assert found_in([WATCH, OTHER], b"https://example.org/?a=%20b", b"", b"\\u0061&amp;") is None
    assert found_in([], TOKEN.encode()) is None


def test_incomplete_secret_is_not_redacted() -> None:
    redactor = Redactor(Search([WATCH]))
    almost = TOKEN[:-1].encode()
    assert redactor.feed(almost) + redactor.finish() == almost
    assert redactor.hits == {}


def test_overlapping_matches_become_one_mark() -> None:
    redactor = Redactor(Search([OTHER]))
    assert redactor.text("ab" * 15) == MARK.decode()
    assert redactor.text("ab" * 10 + "|" + "ab" * 10) == "[redacted]|[redacted]"
    assert Redactor(Search([WATCH])).text(TOKEN + TOKEN) == "[redacted][redacted]"


def test_redacted_text_keeps_the_rest_and_counts_matches() -> None:
    redactor = Redactor(Search([WATCH]))
    assert redactor.text("é\ud800 " + TOKEN) == "é\ud800 [redacted]"
    assert redactor.hits == {"token": 1}


def test_redactor_without_secrets_does_not_buffer() -> None:
    redactor = Redactor(Search([]))
    assert redactor.feed(b"abc") == b"abc"
    assert redactor.finish() == b""


def test_a_finished_redactor_may_be_fed_again() -> None:
    redactor = Redactor(Search([WATCH]))
    for _ in range(2):
        assert redactor.feed(b"x" + TOKEN.encode()) + redactor.finish() == b"x" + MARK
    assert redactor.hits == {"token": 2}


def test_callback_gets_each_name_once() -> None:
    heard: list[Watch] = []
    redactor = Redactor(Search([WATCH, OTHER]), heard.append)
    redactor.text(TOKEN + TOKEN)
    redactor.feed((TOKEN + "ab" * 10).encode())
    redactor.finish()
    assert heard == [WATCH, OTHER]


def test_watch_repr_omits_the_secret() -> None:
    assert repr(WATCH) == "Watch(name='token', is_guessable=False)"


def test_search_takes_linear_time() -> None:
    """A server that echoes `aaaa…` for the secret `aaaa…` gets one mark, after few steps."""
    redactor = Redactor(Search([Watch.over("a", b"a" * 16)]))
    assert redactor.text("a" * 100_000) == MARK.decode()
    assert redactor.hits == {"a": 1}


@pytest.mark.parametrize("escape", ["%", "%%4", "%41", "%25", "a%"])
def test_search_runs_no_extra_python_lines_for_many_escapes(escape: str) -> None:
    """In Python, 512 KiB of escapes would block the event loop for 180 ms. In C it takes 8 ms."""
    search = Search([WATCH])

    def lines_run(text: bytes) -> int:
        count = 0

        def trace(frame: FrameType, event: str, _: object) -> Callable[..., Any]:
            nonlocal count  # only the search: garbage collection may run other code
            count += event == "line" and frame.f_code.co_filename == secrets.__file__
            return trace

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            assert search.found(text) == []
        finally:
            sys.settrace(before)
        return count

    assert lines_run(100_000 * escape.encode()) == lines_run(escape.encode()) > 0


# Secrets of two letters overlap with themselves, with each other, and with what is around them.
_letters = st.text(alphabet="ab", min_size=16, max_size=20)


@given(
    secrets=st.lists(_letters, min_size=1, max_size=3),
    parts=st.lists(st.one_of(st.text(alphabet="abc", max_size=40), st.integers(0, 2)), max_size=8),
    cuts=st.lists(st.integers(0, 4 * SCAN_BYTES), max_size=6),
    padding=st.integers(0, SCAN_BYTES),
)
def test_redacted_stream_does_not_depend_on_its_chunks(
    secrets: list[str], parts: list[str | int], cuts: list[int], padding: int
) -> None:
    watches = [Watch.over(str(n), s.encode()) for n, s in enumerate(secrets)]
    said = "".join(p if isinstance(p, str) else secrets[p % len(secrets)] for p in parts)
    whole = ("." * padding + said + "." * SCAN_BYTES + said).encode()
    once, cut = Redactor(Search(watches)), Redactor(Search(watches))
    expected = once.feed(whole) + once.finish()
    edges = sorted({0, len(whole), *(c for c in cuts if c < len(whole))})
    came = b"".join(cut.feed(whole[a:b]) for a, b in itertools.pairwise(edges))
    assert came + cut.finish() == expected
    assert once.text(whole.decode()).encode() == expected
    for secret in secrets:
        assert secret.encode() not in expected


@given(st.binary(max_size=200), st.binary(min_size=0, max_size=3))
def test_secret_is_found_in_base64_at_any_offset(rest: bytes, before: bytes) -> None:
    text = before + TOKEN.encode() + rest
    for encoded in (base64.b64encode(text), base64.urlsafe_b64encode(text)):
        assert found_in([WATCH], encoded) == "token"


def test_redactor_without_secrets_returns_the_same_string_object() -> None:
    text = "nothing to see"
    assert Redactor(Search(())).text(text) is text


@pytest.mark.parametrize("echo", ["7Hq2Zp9L\\/m4Xc8+Vb1Nr6", "7Hq2Zp9L/m4Xc8\\u002BVb1Nr6"])
def test_secret_is_found_in_double_encoded_json(echo: str) -> None:
    """The node encodes an MCP server's text as JSON before searching it."""
    redactor = Redactor(Search([Watch.over("key", b"7Hq2Zp9L/m4Xc8+Vb1Nr6")]))
    assert json.loads(redactor.text(json.dumps({"text": echo}))) == {"text": "[redacted]"}


@pytest.mark.parametrize(("before", "lead"), [(b"", 0), (b"x", 2), (b"xy", 3)])
def test_base64_secret_is_redacted_wholly_at_each_alignment(before, lead):
    encoded = base64.b64encode(before + TOKEN.encode() + b"tail").decode()
    end = (len(before) + len(TOKEN)) * 4 // 3
    redactor = Redactor(Search([Watch.over("token", TOKEN.encode())]))
    assert redactor.text(encoded) == encoded[:lead] + MARK.decode() + encoded[end:]


def test_secrets_are_redacted_in_order_when_one_contains_another():
    outer = b"first-half-0123456789-second-half"
    watches = [Watch.over("outer", outer), Watch.over("inner", outer[6:22])]
    assert Redactor(Search(watches)).text(f"a {outer.decode()} b") == f"a {MARK.decode()} b"


def test_only_a_flowing_redactor_emits_complete_words_at_once():
    assert Redactor(Search([OTHER])).feed(b"hello world") == b""
    assert Redactor(Search([OTHER])).flowing().feed(b"hello world") == b"hello "


def test_password_is_derived_only_from_valid_basic_credentials():
    value = base64.b64encode(b"ann:a-long-enough-password").decode()
    assert secrets.guessed_texts(value, ["Basic {}"]) == ("a-long-enough-password",)
    assert secrets.guessed_texts(value, ["Bearer {}"]) == (value,)
    assert secrets.guessed_texts(f"!{value}", ["Basic {}"]) == (f"!{value}",)


def test_basic_credentials_are_watched_from_their_minimum_lengths():
    password = "p" * secrets.PART_BYTES_MIN
    shortest = "a:".ljust(secrets.VALUE_BYTES_MIN, "p")
    for pair, watched in ((f"a:{password}", password), (shortest, shortest)):
        value = base64.b64encode(pair.encode()).decode()
        assert watched.encode() in secrets.texts_of(value, ["Basic {}"])


def test_redactor_scans_in_whole_batches_and_holds_back_a_possible_secret():
    search = Search([OTHER])
    redactor = Redactor(search)
    words = b"a " * (SCAN_BYTES // 2)
    for ready_bytes in (SCAN_BYTES - search.longest + 1, SCAN_BYTES):
        assert redactor.feed(words[:-1]) == b""
        assert len(redactor.feed(words[-1:])) == ready_bytes


def test_batch_is_at_least_as_long_as_the_data_that_is_scanned_again():
    longest = Watch("long", (b"a" * 2 * SCAN_BYTES,))
    assert Redactor(Search([longest])).scan_bytes == 2 * SCAN_BYTES - 1


def test_small_batches_release_nothing_that_could_start_a_secret():
    redactor = Redactor(Search([Watch("token", (b"0123456789abcdef",))]))
    redactor.scan_bytes = 1
    assert redactor.feed(b"0123456789") == b""
    assert redactor.feed(b"abcdef") + redactor.finish() == MARK


def test_secret_at_the_start_of_the_held_back_data_counts_once():
    search = Search([OTHER])
    redactor = Redactor(search)
    redactor.feed(b"." * SCAN_BYTES + (b"ab" * 10).ljust(search.longest - 1, b"."))
    redactor.finish()
    assert redactor.hits == {"other": 1}


def test_matches_within_a_longer_match_of_the_same_secret_count_once():
    redactor = Redactor(Search([Watch("token", (b"abcdefgh", b"bc", b"ef"))]))
    redactor.text("abcdefgh")
    assert redactor.hits == {"token": 1}
