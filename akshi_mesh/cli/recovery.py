"""Read the recovery code. It exists only in the command's process, never in the node."""

import sys

from akshi_mesh.errors import UsageError
from akshi_mesh.presentation.pasted import TEXT_CHARS_MAX, find_recovery_code
from akshi_mesh.process.paste import read_paste
from identity.keys import SigningKey
from identity.recovery_code import recovery_key


def read_recovery_key(group: str | None) -> SigningKey:
    """Ask for the recovery code, or read it from standard input, and return its key.

    `group` is the DID that the key must have, or None if any code is accepted.

    Raises:
        Malformed: The code is mistyped.
        UsageError: The code belongs to another group.
    """
    key = recovery_key(find_recovery_code(_read_code()))
    if group is not None and str(key.did) != group:
        raise UsageError("that recovery code belongs to another group; nothing was changed")
    return key


def _read_code() -> str:
    if sys.stdin.isatty():
        return "\n".join(read_paste("recovery code: ", is_hidden=True))
    try:
        return sys.stdin.read(TEXT_CHARS_MAX + 1)
    except UnicodeDecodeError:
        return ""  # reported as a mistyped code
