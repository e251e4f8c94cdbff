"""Standard input is split into batches that the API accepts."""

import io
import json
import os
import random

import pytest

from akshi_mesh.api.server import BODY_BYTES_MAX
from akshi_mesh.commands.journal.batches import LINE_BYTES_MAX, batches_of
from akshi_mesh.errors import UsageError
from akshi_mesh.features.journal.operations import APPENDED_MAX


def texts_of(data: bytes) -> list[str]:
    return [text for batch in batches_of(io.BytesIO(data)) for text in batch.texts]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
def test_batches_read_text_as_editors_save_it(encoding: str, ending: str) -> None:
    saved = ending.join(["größe", "", "  a\tb\u2028c", " ", "\u0a0a no final newline"])
    assert texts_of(saved.encode(encoding)) == ["größe", "  a\tb\u2028c", "\u0a0a no final newline"]


@pytest.mark.parametrize("line", ["a", "\x01" * LINE_BYTES_MAX, "😀" * 300], ids=len)
def test_batches_fit_the_api(line: str) -> None:
    batches = list(batches_of(io.BytesIO(f"{line}\n".encode() * 600)))
    assert sum(len(batch.texts) for batch in batches) == 600
    assert max(len(batch.texts) for batch in batches) <= APPENDED_MAX
    assert max(len(json.dumps(batch.texts)) for batch in batches) < BODY_BYTES_MAX - 4_096


@pytest.mark.parametrize("bad", [b"caf\xe9", b"a\0b\0", b"x" * 16_001, b"x" * 3_000_000], ids=len)
def test_batches_yield_all_lines_before_a_bad_one(bad: bytes) -> None:
    batches = batches_of(io.BytesIO(b"one\n\n" + bad + b"\nlast\n"))
    assert next(batches).texts == ["one"]
    with pytest.raises(UsageError, match="line 3 "):
        next(batches)


@pytest.mark.parametrize("steps", [2, 2_000])
def test_progress_bar_in_the_first_line_stays_one_entry(steps: int) -> None:
    bar = "\r10%" * steps
    assert texts_of(f"{bar}\ndone\n".encode()) == [bar, "done"]


def test_doubled_cr_does_not_double_the_line_numbers() -> None:
    with pytest.raises(UsageError, match="line 3 "):
        texts_of(b"a\r\r\nb\r\r\ncaf\xe9\r\r\n")


def test_cr_is_text_if_the_first_line_ends_with_lf() -> None:
    assert texts_of(b"start\r\n10%\r20%\r\nend") == ["start", "10%\r20%", "end"]


@pytest.mark.parametrize("ending", [b"\n", b"\r\n", b"\r"])
def test_lines_are_numbered_across_reads(ending: bytes) -> None:
    with pytest.raises(UsageError, match="line 5001 "):
        texts_of((b"a" + ending) * 5_000 + b"caf\xe9" + ending)


@pytest.mark.parametrize("ending", [b"\n", b"\r\n", b"\r"])
def test_pause_in_a_pipe_ends_a_batch(ending: bytes) -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as source, os.fdopen(writing, "wb", buffering=0) as sink:
        sink.write(b"first" + ending)
        assert next(batches_of(source)).texts == ["first"]


@pytest.mark.parametrize(
    ("line_end", "reads", "texts", "is_noted"),
    [
        ("auto", [b"a\r", b"b\rc\nd\n"], ["a", "b", "c", "d"], True),
        ("auto", [b"a\r", b"b\r\n"], ["a", "b"], True),
        ("auto", [b"a\r", b"b\rc"], ["a", "b", "c"], False),
        ("auto", [b"a\r", b"\nb\r\n"], ["a", "b"], False),
        ("lf", [b"a\r", b"b\rc\nd\r\n"], ["a\rb\rc", "d"], False),
    ],
)
def test_lf_after_cr_line_ends_is_noted_once(line_end, reads, texts, is_noted, capsys) -> None:
    class PausingInput(io.BytesIO):
        def read1(self, _size):
            return next(pieces, b"")

    pieces = iter(reads)
    batches = batches_of(PausingInput(), line_end)
    assert [text for batch in batches for text in batch.texts] == texts
    assert capsys.readouterr().err.count("--line-end lf") == is_noted


def test_any_input_yields_lines_or_a_usage_error() -> None:
    chance = random.Random(1)
    pieces = [b"\n", b"\r", b"a", b"\0", b"\xff\xfe", b"\xef\xbb\xbf", b"\xc3\xa9", b"\xd8"]
    for _ in range(2_000):
        try:
            texts = texts_of(b"".join(chance.choices(pieces, k=chance.randrange(8))))
        except UsageError:
            continue
        assert all(text.strip() and "\n" not in text for text in texts)
