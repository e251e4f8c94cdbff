"""Read the prompt of an editor: one text, in which each mention keeps its place, and the files.

An editor sends words and mentions in turn. The agent may work on another machine, so a mention is
written with its path from the folder of the session, and with its lines.
"""

import base64
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Final, Self
from urllib.parse import parse_qs, unquote

from akshi_mesh.errors import UsageError

_LINES: Final = re.compile(r"L([0-9]{1,9})(?:[:-]L?([0-9]{1,9}))?")  # Zed writes L10:20
_OPENING: Final = "([{<\"'`"


@dataclass(frozen=True, slots=True)
class AttachedFile:
    """The content of a picture, a sound or a mention."""

    name: str
    media_type: object
    content: bytes


@dataclass(frozen=True, slots=True)
class Mention:
    """A file, a folder or another resource: its `words` in the text, and the `name` of its copy.

    >>> Mention.parse("file:///shop/cart/models.py?symbol=Cart#L10:20", "/shop")
    Mention(words='cart/models.py:10-20 (Cart)', name='models.py', is_file=True)
    """

    words: str
    name: str
    is_file: bool

    @classmethod
    def parse(cls, uri: str, cwd: str) -> Self:
        """Return the mention of any `uri`; a file outside of `cwd` keeps its whole path."""
        rest, _, fragment = uri.partition("#")
        place, _, query = rest.partition("?")
        asked = {key: values[0] for key, values in parse_qs(query).items()}
        name = unquote(place.rstrip("/").rpartition("/")[2]) or "file"
        if place.startswith("file://"):
            whole = "/" + unquote(place.removeprefix("file://").partition("/")[2])
        elif place.startswith("zed:") and "path" in asked:
            whole = asked["path"]
        else:
            return cls(uri, name, is_file=False)
        path = PurePosixPath(whole)
        top = PurePosixPath(cwd)
        is_inside = bool(top.name) and path.is_relative_to(top)
        words = str(path.relative_to(top) if is_inside else path)
        if whole.endswith("/") and path.name:
            words += "/"
        if lines := _LINES.fullmatch(fragment):
            words += f":{lines[1]}" + ("" if lines[2] in (None, lines[1]) else f"-{lines[2]}")
        if "symbol" in asked:
            words += f" ({asked['symbol']})"
        return cls(words, path.name or "file", is_file=True)


@dataclass(slots=True)
class EditorPrompt:
    """What a person has written and attached."""

    text: str = ""
    files: list[AttachedFile] = field(default_factory=list)
    _ends_in_mention: bool = False

    @classmethod
    def read(cls, blocks: Iterable[object], cwd: str) -> Self:
        """Return the prompt in the content blocks of ACP. Raises UsageError."""
        prompt = cls()
        for block in blocks:
            prompt._take(block, cwd)
        prompt.text = _in_utf8(prompt.text)
        return prompt

    def _take(self, block: object, cwd: str) -> None:
        match block:
            case {"type": "text", "text": str(text)}:
                self._say(text)
            case {"type": "resource_link", "uri": str(uri)}:
                self._mention(Mention.parse(uri, cwd))
            case {"type": "image" | "audio" as kind, "data": str(data), **rest}:
                mention = Mention.parse(str(rest.get("uri") or kind), cwd)
                if mention.is_file:  # a pasted picture has no place
                    self._mention(mention)
                self._attach(mention, rest.get("mimeType"), _decoded(data))
            case {"type": "resource", "resource": {"text": str(text), "uri": uri} as inner}:
                self._mention(mention := Mention.parse(str(uri), cwd))
                media = inner.get("mimeType") or "text/plain"
                self._attach(mention, media, text.encode(errors="replace"))
            case {"type": "resource", "resource": {"blob": str(data), "uri": uri} as inner}:
                self._mention(mention := Mention.parse(str(uri), cwd))
                self._attach(mention, inner.get("mimeType"), _decoded(data))
            case _:
                raise UsageError("a block of the prompt is no text, picture, sound or file")

    def _say(self, text: str) -> None:
        if self._ends_in_mention:
            self.text += " " * text[:1].isalnum()
        elif self.text:
            self.text += "\n"
        self.text += text
        self._ends_in_mention = False

    def _mention(self, mention: Mention) -> None:
        is_apart = self.text[-1:].strip() in _OPENING
        self.text += mention.words if is_apart else f" {mention.words}"
        self._ends_in_mention = True

    def _attach(self, mention: Mention, media_type: object, content: bytes) -> None:
        media_type = media_type or "application/octet-stream"
        self.files.append(AttachedFile(_in_utf8(mention.name), media_type, content))


def _in_utf8(text: str) -> str:
    return text.encode(errors="replace").decode()


def _decoded(data: str) -> bytes:
    with suppress(ValueError):
        return base64.b64decode(data, validate=True)
    raise UsageError("an attached file is not in base64")
