"""Skipping binary data never changes what a search for secrets finds."""

import random
from unittest.mock import Mock

import pytest

from sandbox.rules import secrets, text_runs
from sandbox.rules.secrets import Search, Watch
from sandbox.rules.text_runs import long_runs

TOKEN = b"sk-live-4f9a1c7e"
VALUES = [TOKEN, b"a b=c%d/e+f 100%41", b"hunter22", b"ends in a space ", "pässwörd-ĀāĂ".encode()]


def in_all_of(search, data):
    views = [data, secrets._unquoted(data)] if b"%" in data else [data]
    return list({hit.watch: None for view in views for hit in search.hits(view)})


def disguised(draw, spelling):
    """Return a spelling with some escapes and look-alikes, and sometimes without its last byte."""
    alike = {ord(" "): b"\r\n", ord("%"): b"\xfe", ord("="): b"\xff%"}
    share = draw.choice([0, 0.1, 1])
    pieces = [
        draw.choice([b"%%%02X" % byte, bytes([draw.choice(alike.get(byte, [byte]))]).upper()])
        if draw.random() < share
        else bytes([byte])
        for byte in spelling
    ]
    return b"".join(pieces[: draw.choice([None, None, -1])])


@pytest.mark.parametrize("kept_bytes", [1, 40, 4_096])
def test_search_finds_the_same_as_in_all_of_the_data(monkeypatch, kept_bytes):
    monkeypatch.setattr(text_runs, "KEPT_BYTES_MIN", kept_bytes)
    draw = random.Random(kept_bytes)
    watches = [Watch.over(f"secret-{number}", value) for number, value in enumerate(VALUES)]
    outcomes = set()
    for chosen in [*([watch] for watch in watches), watches[:2], watches[:4], watches]:
        search = Search(chosen)
        for _ in range(150):
            data = b""
            for watch in draw.choices(chosen, k=draw.randint(1, 3)):
                data += draw.randbytes(draw.choice([0, 1, 30, 5_000])) + draw.choice([b"", b"%"])
                data += disguised(draw, draw.choice([watch.spellings[0], *watch.spellings]))
            data += draw.randbytes(draw.choice([0, 2]))
            found = search.found(data)
            assert found == in_all_of(search, data)
            outcomes.add(bool(found))
    assert outcomes == {True, False}


def test_random_data_is_not_searched(monkeypatch):
    search = Search([Watch.over("token", TOKEN)])
    monkeypatch.setattr(search, "hits", Mock(wraps=search.hits))
    data = random.Random(1).randbytes(1 << 20)
    assert search.found(data[:500_000] + b"%73" + TOKEN[1:] + data[500_000:])
    assert sum(len(call.args[0]) for call in search.hits.mock_calls) < len(data) // 20


def test_parts_do_not_join_into_a_new_run(monkeypatch):
    monkeypatch.setattr(text_runs, "KEPT_BYTES_MIN", 1)
    assert long_runs(b"a\x80bcd\x81\x82ef\x83ghi", 3) == b"bcd\x81ghi"
