"""Escaping for approval requests: what stays readable, and what becomes visible."""

import re
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.presentation.exact import exact, revealed

NEEDED = {
    "persian": "نامه\u200cای می\u200cخواهم",
    "persian with a vowel": "بِ\u200cها",
    "hijri year": "۱۴۰۰ ه\u200d.ش",
    "hindi": "श्रीमद्\u200cभगवद्गीता क्\u200dष ज\u093cरूर",
    "hindi with nukta letters": "\u095bरूर \u095eिल्म",
    "marathi": "दर्\u200dया",
    "bengali": "র\u200d্যাব হ\u09df",
    "kannada": "ಸಾಫ್ಟ್\u200cವೇರ್",
    "telugu": "సాఫ్ట్\u200cవేర్",
    "malayalam": "അവന്\u200d സോഫ്റ്റ്\u200cവെയർ",
    "sinhala": "ශ්\u200dරී ලංකා විද්\u200dයාව",
    "mongolian": "ᠬᠠᠷ\u180eᠠ ᠮᠣᠩᠭᠣᠯ\u202fᠤᠨ ᠨᠠ\u180b",
    "other marks": "за\u0301мок Tiếng Việt ที่นี่ བསྒྲུབས שָׁלוֹם",
    "keycaps": "1\ufe0f\u20e3#\ufe0f\u20e3",
    "flags": "🇺🇦 🏳\ufe0f\u200d🌈 🏴\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f",
    "people": "👨\u200d👩\u200d👧\u200d👦 👩🏽\u200d💻 🤷\u200d♀\ufe0f",
    "hearts": "❤\ufe0f ❤\ufe0f\u200d🔥",
    "code": 'print("a\\n", r"C:\\users\\temp")\n\nx = 1',
}


@pytest.mark.parametrize("text", NEEDED.values(), ids=NEEDED)
def test_ordinary_text_is_unchanged(text):
    assert exact(text, lines=True) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("д\ufe0f\u200dа", r"д\ufe0f\u200dа"),
        ("ر\u200cه", "ر\\u200cه"),  # the first letter never connects to the next
        ("ب\u200dب", "ب\\u200dب"),  # the letters connect anyway
        ("ب\u200c\u200cب", "ب\\u200c\\u200cب"),
        ("स्\u200dत", r"स्\u200dत"),  # the half form is the default
        ("त्\u200c", r"त्\u200c"),
        ("ப்\u200cப", r"ப்\u200cப"),
        ("ᠯ\u180b", r"ᠯ\u180b"),
        ("葛\U000e0100", r"葛\U000e0100"),
        ("⭐\ufe0f", r"⭐\ufe0f"),
        ("🐈\u200d🐈", r"🐈\u200d🐈"),
        ("🏴\U000e0061\U000e007f", r"🏴\U000e0061\U000e007f"),
        ("1\u20e3", r"1\u20e3"),
        ("e\u0301", r"e\u0301"),
        ("\xe9\u0301", "\xe9\\u0301"),
        ("\u212b", r"\u212b"),
        ("\u1112\u1161", "\u1112\\u1161"),
        ("\u095b ज\u093c", "\\u095b ज\u093c"),
        ("а\u0301\u0301", "а\u0301\\u0301"),
        ("\u0301a\u200d\u0316", r"\u0301a\u200d\u0316"),
        (" a  b c\t \n", "␣a␣␣b c\\x09␣\n"),
        ("␣\\u2423", r"\u2423\x5cu2423"),
    ],
)
def test_differences_without_effect_are_made_visible(text, shown):
    assert exact(text, lines=True) == shown


PIECES = st.sampled_from([*sorted(set("".join(NEEDED.values()))), "\\", "x20", "␣", "⏎", "\t"])
TEXTS = st.lists(PIECES | st.sampled_from(list(NEEDED.values())) | st.characters()).map("".join)


@given(TEXTS)
def test_shown_text_can_be_read_back(text):
    shown = exact(text, lines=True).replace("␣", " ")
    escape = r"\\(x[0-9a-f]{2}|u[0-9a-f]{4}|U[0-9a-f]{8})"
    assert re.sub(escape, lambda found: chr(int(found[1][1:], 16)), shown) == text


@given(TEXTS)
def test_value_is_not_escaped_again_with_its_line(text):
    line = f"text: {exact(text)}"
    assert revealed(line) == line


@pytest.mark.job("long")  # the work is in C, where only CPU time can measure it
@pytest.mark.parametrize("unit", ["\u0316\u0301", "\U0001d165", "👨\u200d", "بِ\u200c", " ", "\\"])
def test_time_is_linear(unit):
    def seconds(count):
        started = time.process_time()
        exact("a" + unit * count + "\u200d")
        return time.process_time() - started

    assert seconds(16_000) < 32 * seconds(2_000) + 0.02
