"""Find the invisible characters that a script or an emoji does not need, and that could hide data.

A joiner or selector is needed only where it changes what is drawn: it separates two Persian letters
that would connect, selects the form of an Indic conjunct, or makes one emoji out of several. The
rules follow RFC 5892 and UTS #51, but only where common fonts draw a difference. Each rule matches
a few characters, so a search takes linear time.

Unicode's grapheme clusters cannot replace these tables, because they accept a joiner between any
two emoji and after any letter, where it has no visible effect.
"""

from collections.abc import Callable
from functools import cache
from typing import Final

import regex

_ZWNJ: Final = "\u200c"
_ZWJ: Final = "\u200d"
_EMOJI_STYLE: Final = "\ufe0f"
_CONSONANT: Final = r"\p{Indic_Syllabic_Category=Consonant}"
_VIRAMA: Final = r"\p{Indic_Syllabic_Category=Nukta}?\p{Canonical_Combining_Class=Virama}"
_WORD_END: Final = r"[^\p{L}\p{M}\p{Cf}]|\Z"


def _between(before: str, control: str, after: str) -> str:
    return f"(?<={before}){control}(?={after})"


def _cursive(script: str) -> str:
    """Match a non-joiner between two letters that would otherwise connect."""
    vowels = r"[\p{Mn}--\p{Default_Ignorable_Code_Point}]{0,4}"
    joins_next = rf"[\p{{{script}}}&&\p{{Joining_Type=D}}]"
    joins_previous = rf"[\p{{{script}}}&&[\p{{Joining_Type=D}}\p{{Joining_Type=R}}]]"
    return _between(joins_next + vowels, _ZWNJ, joins_previous)


def _conjuncts(script: str, control: str, pairs: str = "*+*") -> str:
    """Match `control` after the virama between two consonants.

    In `pairs`, "ab+c" means a or b before c, "*" is any consonant, and "$" is the end of a word.
    """
    wildcards = {"*": rf"[\p{{{script}}}&&{_CONSONANT}]", "$": _WORD_END}
    rules = []
    for pair in pairs.split():
        first, second = (wildcards.get(side, f"[{side}]") for side in pair.split("+"))
        rules.append(_between(first + rf"(?=\p{{{script}}}){_VIRAMA}", control, second))
    return "|".join(rules)


_SCRIPTS: Final = (
    *map(_cursive, ("Arabic", "Syriac", "Nko", "Mongolian")),
    _between("\N{ARABIC LETTER HEH}", _ZWJ, _WORD_END),  # abbreviates "Hijri" in a date
    # A non-joiner shows the virama instead of a half form or a ligature.
    _conjuncts("Devanagari", _ZWNJ, "*+यर क-घच-झञणतथध-ह+* ट+टठ ठ+ठ ड+डढ ढ+ढ द+गघदधबभमव"),
    *(_conjuncts(name, _ZWNJ) for name in ("Bengali", "Gujarati", "Oriya", "Telugu", "Kannada")),
    _conjuncts("Gurmukhi", _ZWNJ, "*+ਯਰਵਹ"),
    _conjuncts("Tamil", _ZWNJ, "க+ஷ"),
    _conjuncts("Malayalam", _ZWNJ, "*+യരലവ ക+കതഷ ഗ+ഗനമ ണ+ടഡണമ ത+തഥനഭമസ ന+തഥദധനമറ മ+പമ സ+ഥസ"),
    # A joiner selects a half form where that is not the default.
    _conjuncts("Devanagari", _ZWJ, "*+$ *+र रऱ+* क+ष ज+ञ त+त श+चनलव ष+टठ ह+णनमयलव ट+टठ ड+डढ"),
    _conjuncts("Gujarati", _ZWJ, "*+ર ર+* ક+ષ જ+ઞ ત+ત શ+ચનલવ"),
    _conjuncts("Bengali", _ZWJ, "ত+$"),  # the older spelling of khanda ta
    _conjuncts("Kannada", _ZWJ, "ರ+*"),
    _conjuncts("Malayalam", _ZWJ, "ണനരലള+* ണനരലള+$"),  # the older spelling of the chillus
    _conjuncts("Sinhala", _ZWJ, "*+යර ර+* ක+වෂ ත+ථව ද+ධව න+ථදධව"),
    # Before a virama, a joiner keeps ra from becoming a mark, or makes Sinhala letters touch.
    _between("র", _ZWJ, "\u09cdয"),
    _between("ರ", _ZWJ, rf"\u0ccd[\p{{Kannada}}&&{_CONSONANT}]"),
    _between(r"[\u0d9a-\u0dc6]", _ZWJ, r"\u0dca[\u0d9a-\u0dc6]"),
    # Mongolian: the standardized variants, a separated final vowel, and the gap before a suffix.
    r"(?<=[\u1820-\u1826\u1828\u182a\u182c\u182d\u1830\u1832\u1833\u1835\u1836\u1838"
    r"\u1844-\u1849\u184d\u184e\u185d\u185e\u1860\u1863\u1868\u1869\u186f\u1873\u1874\u1876"
    r"\u1880\u1881\u1887\u1888\u188a])\u180b",
    r"(?<=[\u1820\u1825\u1826\u1828\u182c\u182d\u1830\u1836\u1847\u185e\u1868\u1873\u1874\u1887])"
    r"\u180c",
    r"(?<=[\u1828\u182c\u182d\u1873\u1874\u1887])\u180d",
    _between(r"[\u1820-\u18aa][\u180b-\u180d]?", r"\u180e", r"[\u1820\u1821]"),
    _between(r"[\u1820-\u18aa][\u180b-\u180d]?", r"\u202f", r"[\u1820-\u1878]"),
)

# The emoji sequences that Unicode recommends for general interchange. Fonts draw any other sequence
# as its parts, which hides the joiners. Here, "+" is a joiner and "!" selects the emoji style.
_TONE: Final = r"\p{Emoji_Modifier}"
_CHILDREN: Final = "(?:👦(?:+👦)?|👧(?:+[👦👧])?)"
_LOVES: Final = "+❤!+(?:💋+)?"
_SEQUENCES: Final = (
    f"(?:👨+[👨👩]|👩+👩|[👨👩])+{_CHILDREN}",
    "🧑+(?:🧑+)?🧒(?:+🧒)?",
    f"👨{_LOVES}👨|👩{_LOVES}[👨👩]|🧑+🤝+🧑",
    f"👨{_TONE}(?:{_LOVES}|+🤝+)👨{_TONE}",
    f"👩{_TONE}(?:{_LOVES}|+🤝+)[👨👩]{_TONE}",
    f"🧑{_TONE}(?:{_LOVES}|+🤝+)🧑{_TONE}",
    f"🫱{_TONE}+🫲{_TONE}",
    f"[👨👩🧑]{_TONE}?+(?:[🦯🦼🦽](?:+➡!)?|[⚕⚖✈]!|[🌾🍳🍼🎓🎤🎨🏫🏭💻💼🔧🔬🚀🚒🦰-🦳])",
    f"🧑{_TONE}?+🎄",
    f"[🏃🚶🧎]{_TONE}?(?:+[♀♂]!)?+➡!",
    f"[🏃🏄🏊👮👰👱👳👷💁💂💆💇🙅-🙇🙋🙍🙎🚣🚴-🚶🤦🤵🤷-🤹🤽🤾🦸🦹🧍-🧏🧔🧖-🧝]{_TONE}?+[♀♂]!",
    f"(?:[⛹🏋🏌🕵](?:!|{_TONE})|[👯🤼🧞🧟])+[♀♂]!",
    "🏳!+(?:🌈|⚧!)|🏴+☠!|🐈+⬛|🐕+🦺|🐦+[⬛🔥]|🐻+❄!|👁!+🗨!|❤!+[🔥🩹]",
    "😮+💨|😵+💫|😶+🌫!|🙂+[↔↕]!|🍋+🟩|🍄+🟫|⛓!+💥",
)
_REGIONS: Final = ("gbeng", "gbsct", "gbwls")  # flags that are spelled in tag characters
SUBDIVISION_FLAGS: Final = tuple(
    "🏴" + "".join(chr(0xE0000 + ord(tag)) for tag in f"{name}\x7f") for name in _REGIONS
)
_EMOJI: Final = (
    *(sequence.replace("+", _ZWJ).replace("!", _EMOJI_STYLE) for sequence in _SEQUENCES),
    *SUBDIVISION_FLAGS,
    rf"[#*0-9]{_EMOJI_STYLE}\u20e3",  # a keycap
    rf"[\p{{Emoji}}--\p{{Emoji_Presentation}}--\p{{ASCII}}]{_EMOJI_STYLE}",
)


def replace_unneeded(text: str, controls: str, replace: Callable[[str], str]) -> str:
    """Apply `replace` to each character of the class `controls` that `text` does not need.

    Combining marks after such a character are replaced with it, because they lose their base.
    """
    return str(
        _pattern(controls).sub(
            lambda found: replace(found[0]) if found["unneeded"] else found[0], text
        )
    )


@cache
def _pattern(controls: str) -> regex.Pattern[str]:
    emoji = "|".join(_EMOJI)
    scripts = "|".join(_SCRIPTS)
    return regex.compile(
        rf"(?=\p{{Emoji}})(?:{emoji})"
        rf"|(?={controls})(?:{scripts}|(?P<unneeded>.(?:{controls}|\p{{M}})*))",
        regex.VERSION1,
    )
