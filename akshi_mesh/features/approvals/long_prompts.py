"""Keep the whole text of a prompt that is too long for its approval request.

The request contains only the prompt's size, its hash and two excerpts, because requests are sent to
other nodes. The text stays on this node, in a file that is deleted when the request closes. The
large contents of another call are kept in the same way; see `files.py`.
"""

import hashlib
import json
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from akshi_mesh.errors import CommandFailed
from identity.files import replace_file

PIECE_BYTES: Final = 256 << 10  # per API response; encoding one takes about a millisecond
_SUMMARY_START: Final = '["inference.prompt","{\\"bytes\\":'


@dataclass(frozen=True, slots=True)
class PromptSummary:
    """What an approval request says about a prompt that it does not show in full."""

    size_bytes: int
    sha256: str
    omitted_bytes: int

    @classmethod
    def of(cls, request: str) -> Self | None:
        """Return the summary in the canonical `request`, or None if the request is complete."""
        if not request.startswith(_SUMMARY_START):
            return None
        with suppress(ValueError, LookupError, RecursionError):  # a peer's request can be malformed
            match json.loads(json.loads(request)[1]):
                case {"bytes": int(size), "sha256": str(sha256), "start": str(start)} as summary:
                    excerpts = f"{start}{summary.get('end_of_messages', '')}"
                    return cls(size, sha256, max(0, size - len(excerpts.encode(errors="replace"))))
        return None

    def verified(self, data: bytes) -> str:
        """Return `data` as text. Raises CommandFailed unless it is the summarized prompt."""
        if hashlib.sha256(data).hexdigest() != self.sha256:
            raise CommandFailed(
                "the stored prompt does not match the hash in the approval request",
                hint="deny the request",
            )
        return data.decode()


@dataclass(frozen=True, slots=True)
class PromptFiles:
    """The long prompts of pending requests, in `folder`. The methods block."""

    folder: Path

    def save(self, approval_id: str, prompt: bytes) -> None:
        """Store a prompt unless it is stored already. Raises OSError."""
        if not (path := self.folder / approval_id).exists():
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(path, prompt, is_durable=False)

    def read(self, approval_id: str, offset: int) -> bytes:
        """Return the next piece of a prompt, or no bytes at its end. Raises OSError."""
        with (self.folder / approval_id).open("rb") as file:
            file.seek(offset)
            return file.read(PIECE_BYTES)

    def read_whole(self, approval_id: str) -> bytes:
        """Return all that is kept for a request. Raises OSError."""
        return (self.folder / approval_id).read_bytes()

    def remove(self, approval_id: str) -> None:
        with suppress(OSError):
            (self.folder / approval_id).unlink()

    def keep_only(self, approval_ids: Collection[str]) -> None:
        """Delete the files that a crash left behind."""
        for path in self.folder.glob("*"):
            if path.name not in approval_ids:
                self.remove(path.name)
