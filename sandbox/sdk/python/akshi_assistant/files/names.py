"""Match files against the name or query that a model wrote, and attach the matching file.

Both the assistant's file tools and the built-in documents agent use this module.
"""

import io
import mimetypes
import re
import unicodedata
from bisect import bisect_left
from collections.abc import Iterable, Mapping

import akshi
from akshi_values import Json

FOUND_MAX = 10  # paths in a result
FILE_BYTES_MAX = 32 << 20  # the node's limit on a blob
_WORDS_MAX = 16  # per query, since each word is searched for in every file
_EXCERPT_CHARS = 120
_ACCENTS = re.compile("[\u0300-\u036f]")
# This lists the separators, because `\w` does not match the vowel signs of Indic scripts.
_WORD = re.compile(r"\d+|[^\s\d!-/:-@\[-`{-~“”„«»、。]+")
_STOP_WORDS = frozenset({"a", "the", "my", "of", "file"})
_SUFFIX = re.compile(r"\.[A-Za-z]{2,4}$")
# A model may copy a name from the sources that a documents agent cites, as in "- a.pdf, page 2".
_CITATION = re.compile(r"^- |, page \d+$")


def folded(text: str) -> str:
    """Case-fold `text` and remove its accents, for comparisons that ignore both."""
    if text.isascii():
        return text.lower()
    plain = _ACCENTS.sub("", unicodedata.normalize("NFKD", text).casefold())
    return plain.replace("\u0131", "i")  # the Turkish dotless i


def words_of(query: str) -> list[str]:
    """Split `query` into distinct folded words. Stop words are dropped if other words remain."""
    words = _WORD.findall(folded(query))
    keywords = [word for word in words if word not in _STOP_WORDS] or words
    return list(dict.fromkeys(keywords))[:_WORDS_MAX]


def absolute(path: str) -> str:
    """Normalize the ways in which models write a path, such as `notes/` for `/notes`."""
    return "/" + "/".join(name for name in path.split("/") if name not in ("", "."))


def best_named(paths: Iterable[str], typed: str) -> list[str]:
    """Return the paths that `typed` names most closely.

    From best to worst, `typed` is the whole path, the path's end, that end without the suffix, or
    some of the path's words. If nothing fits, the suffix of `typed` is ignored, because models
    guess it.
    """
    paths = list(paths)
    best = _closest(paths, typed)
    if not best and _SUFFIX.search(typed):
        return _closest(paths, _SUFFIX.sub("", typed))
    return best


def _closest(paths: list[str], typed: str) -> list[str]:
    exact = absolute(_CITATION.sub("", typed.strip()))
    end = folded(exact)
    words = set(words_of(exact))
    by_rank: dict[int, list[str]] = {}  # keyed by position in `fits`, so lower is better
    for path in paths:
        folded_path = folded(path)
        if not (words and all(word in folded_path for word in words)):
            continue
        stem = re.sub(r"\.\w+$", "", folded_path)
        is_in_name = not words.isdisjoint(_WORD.findall(stem.rpartition("/")[2]))
        has_words = is_in_name and words.issubset(_WORD.findall(folded_path))
        fits = [path == exact, folded_path.endswith(end), stem.endswith(end), has_words]
        if any(fits):
            by_rank.setdefault(fits.index(True), []).append(path)
    return by_rank[min(by_rank)] if by_rank else []


def score(words: list[str], path: str, in_text: Iterable[str] = ()) -> int:
    """Score a file by the total length of the `words` that it has. Words in its path count twice.

    `in_text` lists the words that were found in its text. The granted folder's name does not count.
    """
    relative_path = folded(path.split("/", 2)[-1])
    in_path = [word for word in words if word in relative_path]
    anywhere = {*in_path, *in_text}
    return sum(map(len, anywhere)) + sum(map(len, in_path))


def ranked(scores: Mapping[str, int], words: list[str]) -> list[str]:
    """Return the best paths first, dropping any below half the top score if there are `words`."""
    # The top score counts as at least 1, so that a path with a score of 0 is always dropped.
    threshold = max([1, *scores.values()]) / 2 if words else 0
    good = [path for path in scores if scores[path] >= threshold]
    return sorted(good, key=lambda path: -scores[path])[:FOUND_MAX]


def excerpt(words: list[str], text: str) -> str:
    """Return the passage around the longest of `words` that occurs in `text`, or ""."""
    for word in sorted(words, key=len, reverse=True):
        for line in text.splitlines():
            if (folded_at := folded(line).find(word)) >= 0:
                at = _unfolded_offset(line, folded_at)
                start = max(0, min(at - _EXCERPT_CHARS // 2, len(line) - _EXCERPT_CHARS))
                return line[start : start + _EXCERPT_CHARS].strip()
    return ""


def _unfolded_offset(text: str, folded_at: int) -> int:
    """Convert an offset in `folded(text)` to one in `text`. Folding can change a text's length."""
    return bisect_left(range(len(text)), folded_at, key=lambda at: len(folded(text[:at])))


def part_of(path: str) -> Json:
    """Return a file as a message part. Raises Fault, or ValueError if it is empty or too large."""
    name = path.rpartition("/")[2]
    media_type = mimetypes.guess_type(name)[0] or "application/octet-stream"
    with akshi.filesystem.open(path, "rb") as file:
        size = file.seek(0, io.SEEK_END)
        if size == 0:
            raise ValueError("the file is empty")
        if size > FILE_BYTES_MAX:
            limit = f"{FILE_BYTES_MAX >> 20} MiB"
            raise ValueError(
                f"the file is too large: it has {size:,} bytes, and the limit is {limit}"
            )
        file.seek(0)
        return {"filename": name, "mediaType": media_type, "url": akshi._stored_file(file, size)}
