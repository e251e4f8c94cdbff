"""Bytes become the text that was saved, or an error that names the cause."""

import random
from contextlib import suppress

import pytest

from sandbox.formats.text_encoding import NotUtf8, UncertainEncoding, decode_utf8, document_encoding


@pytest.mark.parametrize(
    "text", ["", "a+AOk-b ~{x~}", "x" * 300_000 + "é", "\x1b[0m é\0" + " " * 99]
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_utf8_is_never_taken_for_another_encoding(text, encoding):
    data = text.encode(encoding)
    assert decode_utf8(data) == data.decode(document_encoding(data)) == text


@pytest.mark.parametrize(
    ("data", "line", "cause"),
    [
        ("a".encode("utf-16"), 1, "saved as utf-16"),
        ("a".encode("utf-32"), 1, "saved as utf-32"),
        (b"a\n\xc3\xa9\xe9", 2, "column 2: byte 0xe9"),
    ],
)
def test_strict_error_names_the_cause(data, line, cause):
    with pytest.raises(NotUtf8, match=cause) as caught:
        decode_utf8(data)
    assert caught.value.line == line


def test_generated_tables_are_read_correctly_or_refused():
    words = {
        "cp1252": "Müller Gebühr Straße Köln schöne Größe für Tür",
        "cp1250": "Łódź Gdańsk żółty książka ulica Kraków śruba",
        "cp1251": "Москва счёт болт квартира отчёт неделя",
        "cp1257": "Rīga ķēde Kaunas sąskaita žąsis",
        "gbk": "租金 公寓 每月 北京",
    }
    draw = random.Random(1)
    accepted = 0
    for encoding in [*words] * 8:
        cells = draw.choices(words[encoding].split(), k=draw.choice([1, 3, 30]))
        text = "".join(f"{number},{cell}\n" for number, cell in enumerate(cells))
        data = text.encode(encoding)
        with suppress(UncertainEncoding):
            assert data.decode(document_encoding(data)) == text
            accepted += 1
    assert accepted > 5


def test_any_bytes_give_an_answer_or_our_error():
    draw = random.Random(2)
    pieces = [b"\xff\xfe", b"\xef\xbb\xbf", b"\0", b"\n", b"a", b"\xc3", b"\xa9", b"\x1b$B"]
    for _ in range(100):
        data = b"".join(draw.choices(pieces, k=draw.randrange(9)))
        with suppress(NotUtf8):
            assert data.endswith(decode_utf8(data).encode())
        try:
            encoding = document_encoding(data)
        except UncertainEncoding as uncertain:
            encoding = uncertain.guess
        data.decode(encoding, "replace")
