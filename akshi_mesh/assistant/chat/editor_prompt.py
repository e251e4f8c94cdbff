"""Convert an editor's prompt into one string with inline mentions, plus attached files.

An editor sends alternating text and mention blocks. The agent may be on another machine, so a
mention is written as a path relative to the session's directory, with its line range.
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
    """The content of an attached image, audio clip or mentioned file."""

    name: str
    media_type: object
    content: bytes


@dataclass(frozen=True, slots=True)
class Mention:
    """A file, directory or other resource that the user referenced in an editor prompt.

    `words` is how it appears in the prompt, and `name` is the file name of its attachment.

    >>> Mention.parse("file:///shop/cart/models.py?symbol=Cart#L10:20", "/shop")
    Mention(words='cart/models.py:10-20 (Cart)', name='models.py', is_file=True)
    """

    words: str
    name: str
    is_file: bool

    @classmethod
    def parse(cls, uri: str, cwd: str) -> Self:
        """Parse the URI of a resource that the user mentioned in an editor prompt.

        A file's path is made relative to `cwd` if it is inside that directory.
        """
        rest, _, fragment = uri.partition("#")
        location, _, query = rest.partition("?")
        params = {key: values[0] for key, values in parse_qs(query).items()}
        name = unquote(location.rstrip("/").rpartition("/")[2]) or "file"
        if location.startswith("file://"):
            full_path = "/" + unquote(location.removeprefix("file://").partition("/")[2])
        elif location.startswith("zed:") and "path" in params:
            full_path = params["path"]
        else:
            return cls(uri, name, is_file=False)
        path = PurePosixPath(full_path)
        top = PurePosixPath(cwd)
        is_inside = bool(top.name) and path.is_relative_to(top)
        words = str(path.relative_to(top) if is_inside else path)
        if full_path.endswith("/") and path.name:
            words += "/"
        if lines := _LINES.fullmatch(fragment):
            words += f":{lines[1]}" + ("" if lines[2] in (None, lines[1]) else f"-{lines[2]}")
        if "symbol" in params:
            words += f" ({params['symbol']})"
        return cls(words, path.name or "file", is_file=True)


@dataclass(slots=True)
class EditorPrompt:
    """The text and attachments of a user's prompt."""

    text: str = ""
    files: list[AttachedFile] = field(default_factory=list)
    _ends_in_mention: bool = False

    @classmethod
    def read(cls, blocks: Iterable[object], cwd: str) -> Self:
        """Build a prompt from ACP content blocks. Raises UsageError."""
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
                if mention.is_file:  # a pasted image has no path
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
                raise UsageError(
                    "unsupported block in the prompt: expected text, an image, audio or a file"
                )

    def _say(self, text: str) -> None:
        if self._ends_in_mention:
            if text[:1].isalnum():
                self.text += " "
        elif self.text:
            self.text += "\n"
        self.text += text
        self._ends_in_mention = False

    def _mention(self, mention: Mention) -> None:
        # The empty string also matches, so no space is added at the start or after whitespace.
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
    raise UsageError("an attached file is not valid base64")
