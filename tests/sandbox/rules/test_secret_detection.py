"""Partial secrets, secrets in files and streams, and which values count as secrets."""

import base64
from unittest.mock import Mock

import pytest

from akshi_mesh.features.secrets.known import is_weak
from sandbox.rules import secrets
from sandbox.rules.secrets import (
    FLOWING_SCAN_BYTES,
    MARK,
    Mask,
    Redactor,
    Search,
    Watch,
    credential_in,
    guessed_texts,
    is_for_vault,
)

TOKEN = "sk-live-4f9a1c7e2b8d6053"
WATCH = Watch.over("token", TOKEN.encode())
SEARCH = Search([WATCH])
BASIC = "Basic {base64}"


def redact_for_owner(text):
    return Redactor(Search([WATCH]), with_parts=True).text(text)


@pytest.mark.parametrize("length", [12, 17, len(TOKEN)])
def test_secret_prefix_is_redacted_in_output_for_the_owner(length):
    assert redact_for_owner(f"a {TOKEN[:length].upper()}… b") == "a [redacted]… b"


def test_prefix_common_to_a_token_type_is_not_redacted():
    assert redact_for_owner(TOKEN[:11]) == TOKEN[:11]


def test_partial_secret_is_not_redacted_for_agents_to_avoid_an_oracle():
    assert Redactor(SEARCH).text(TOKEN[:-1]) == TOKEN[:-1]


@pytest.mark.parametrize("before", ["", "%20%41", "100%%%41 % %4", "\0=41é"])
def test_partly_percent_encoded_secret_is_redacted_precisely(before):
    mixed = f"%73k-l%69ve%2D{TOKEN[8:-1]}%33"
    assert redact_for_owner(f"{before} {mixed}%20{mixed}.") == f"{before} [redacted]%20[redacted]."


def test_long_secret_is_redacted_from_its_first_third():
    secret = TOKEN * 3
    redactor = Redactor(Search([Watch("token", (secret.encode(),))]), with_parts=True)
    assert redactor.text(TOKEN) == MARK.decode()
    assert redactor.text(TOKEN[:-1]) == TOKEN[:-1]


def test_search_without_secrets_finds_nothing_and_does_no_work(monkeypatch):
    for name in ("_matcher", "_unquoted"):
        monkeypatch.setattr(secrets, name, Mock(side_effect=AssertionError))
    search = Search([])
    assert not list(search.beginnings(TOKEN.encode()))
    assert not search.found(b"%41")


def test_matcher_for_prefixes_is_built_once(monkeypatch):
    search = Search([WATCH])
    monkeypatch.setattr(secrets, "_matcher", Mock(wraps=secrets._matcher))
    for _ in range(2):
        assert list(search.beginnings(TOKEN.encode()))
    secrets._matcher.assert_called_once()


def test_data_without_escapes_is_not_decoded_and_searched_again(monkeypatch):
    monkeypatch.setattr(secrets, "_unquoted", Mock(side_effect=AssertionError))
    assert SEARCH.found(TOKEN.encode()) == [WATCH]
    assert not list(SEARCH.escaped_hits(TOKEN.encode()))


def test_margin_of_a_mask_is_the_rest_of_the_longest_secret():
    assert Mask(Search([Watch("token", (b"abcd", b"ab"))])).margin == 3
    assert Mask(Search([])).margin == 0


@pytest.mark.parametrize("encoding", ["ascii", "utf-16-le"])
def test_a_mask_keeps_the_offsets_of_a_file(encoding):
    mask = Redactor(SEARCH).mask()
    assert mask.cover(f"a {TOKEN} b".encode(encoding)) == f"a {'*' * 24} b".encode(encoding)
    assert mask.margin >= len(TOKEN.encode(encoding)) - 1
    mask.report()  # there is no callback


def test_a_mask_reports_each_secret_once_and_only_when_asked():
    found = []
    mask = Redactor(SEARCH, found.append).mask()
    assert mask.cover(b"nothing") == b"nothing"
    mask.cover(TOKEN.encode() * 2)
    assert not found
    mask.report()
    assert found == [WATCH]


def test_streamed_text_is_released_word_by_word():
    flowing = Redactor(SEARCH).flowing()
    chunks = ["my ", "ke", "y is ", TOKEN[:9], TOKEN[9:], " not ", TOKEN[:9], " "]
    passed = [flowing.feed(chunk.encode()) for chunk in chunks]
    assert passed == [b"my ", b"", b"key is ", b"", b"", MARK + b" not ", b"", b"sk-live-4 "]


def test_streamed_text_is_not_split_at_a_space_inside_a_secret():
    flowing = Redactor(Search([Watch.over("phrase", b"correct horse battery")])).flowing()
    assert flowing.feed(b"correct horse ") == b""
    assert flowing.feed(b"battery\n") == MARK + b"\n"


def test_streamed_word_longer_than_any_secret_is_released():
    length = SEARCH.longest + FLOWING_SCAN_BYTES
    assert Redactor(SEARCH).flowing().feed(b"a" * length) == b"a" * (FLOWING_SCAN_BYTES + 1)


def test_long_streamed_word_is_scanned_in_batches():
    flowing = Redactor(SEARCH).flowing()
    flowing.feed(b"a" * SEARCH.longest)
    assert flowing.feed(b"a" * (FLOWING_SCAN_BYTES - 1)) == b""
    assert flowing.feed(b"a") == b"a" * FLOWING_SCAN_BYTES


def encoded(text):
    return base64.b64encode(text.encode()).decode()


@pytest.mark.parametrize(
    ("value", "format_", "guessed"),
    [
        (f"ann:{TOKEN}", "Bearer {}", f"ann:{TOKEN}"),
        (f"{TOKEN}:1234", BASIC, "1234"),
        (encoded(f"{TOKEN}:1234"), "Basic {}", "1234"),
        (f"{TOKEN}:", BASIC, f"{TOKEN}:"),
        (TOKEN, BASIC, TOKEN),
        (encoded(f"{TOKEN}:"), "Basic {}", f"{TOKEN}:"),
    ],
)
def test_guessed_texts_is_the_basic_password_or_else_the_whole_value(value, format_, guessed):
    assert guessed_texts(value, [format_, format_]) == (guessed,)


def test_key_in_basic_user_field_is_checked_for_strength():
    assert not is_weak(f"{TOKEN}:", [BASIC])
    assert is_weak("a" * 20 + ":", [BASIC])


@pytest.mark.parametrize(
    ("name", "value", "credential"),
    [
        ("GITHUB_TOKEN", TOKEN, TOKEN),
        ("db_pass_2", TOKEN, TOKEN),
        ("DATABASE_URL", f"postgres://ann:{TOKEN}@db/shop", TOKEN),
        ("DATABASE_URL", "postgres://ann@db.example.org/shop", None),
        ("COMPASS", TOKEN, None),
        ("API_KEY", "short", None),
        ("API_KEY", f"{TOKEN}\n{TOKEN}", None),
    ],
)
def test_credential_is_detected_by_variable_name_or_in_a_url(name, value, credential):
    assert credential_in(name, value) == credential
    assert is_for_vault(name, value) == (credential is not None)


def test_path_to_a_key_file_is_not_treated_as_a_secret():
    assert not is_for_vault("TLS_KEY", "/etc/ssl/private/shop.key")
