"""Decode a file as its tier's Python does, and escape its lines for an approver."""

import codecs
import tokenize
import unicodedata

from akshi_mesh.presentation.exact import exact, numeric_escape


def decode(path: str, data: bytes, tier: int) -> str | None:
    """Return a file's text, in which only a newline ends a line, or None if it is not text."""
    try:
        if not path.endswith(".py"):
            return None if b"\0" in data else data.decode()
        # The compiler translates newlines first. `importlib.util.decode_source` does that last, so
        # it can find another coding cookie, and other line ends.
        data = data.replace(b"\r\n", b"\n").replace(b"\r", b"\n").removesuffix(b"\n") + b"\n"
        if tier == 1 or data.startswith(codecs.BOM_UTF8):  # tier 1 ignores coding cookies
            return data.decode("utf-8-sig")
        # Unlike the compiler, `tokenize` rejects a cookie beside bytes that are not UTF-8.
        head = (line.decode("latin-1").encode() + b"\n" for line in data.split(b"\n", 2))
        encoding, _ = tokenize.detect_encoding(head.__next__)
        is_quadratic = codecs.lookup(encoding).name in ("idna", "punycode")
        return None if is_quadratic else data.decode(encoding)
    except SyntaxError, ValueError, LookupError:
        return None


def split_lines(text: str) -> list[str]:
    return text.removesuffix("\n").split("\n") if text else []


def escape(text: str) -> str:
    """Apply `exact`, and also escape right-to-left letters, which reorder the code around them."""
    return "".join(
        numeric_escape(char) if unicodedata.bidirectional(char) in ("R", "AL", "AN") else char
        for char in exact(text)
    )


def escape_line(line: str) -> str:
    """Escape a line of code, but keep its indentation."""
    code = line.lstrip(" ") or line
    return line.removesuffix(code) + escape(code)
