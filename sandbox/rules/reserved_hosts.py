"""The host names that stand for the node itself, and never for a server on the network."""

import re
import unicodedata
from typing import Final
from urllib.parse import unquote_to_bytes

NATIVE_HOST: Final = "akshi.internal"  # only reserved inside a native agent's jail
S3_KEYS_HOST: Final = f"s3.{NATIVE_HOST}"  # has no URLs; the vault binds S3 access keys to it
RESERVED_HOSTS: Final = frozenset(
    f"{name}.{NATIVE_HOST}"
    for name in ("assistant", "blobs", "cancel", "journal", "reader", "s3", "task")
)
_AUTHORITY_CHARS_MAX: Final = 1_024  # four times a host name; normalizing takes quadratic time
_BLANK: Final = re.compile(r"[\x00-\x20]")
_AUTHORITY: Final = re.compile(r"(?:https?:|[/\\]{2})[/\\]*+([^/?#]*)", re.IGNORECASE)


def leads_to_node(location: str, *, from_host: str) -> bool:
    """Return whether an HTTP client might read a `Location` header as one of the node's hosts.

    Clients repair URLs in different ways, so this is more lenient than `Url.parse`. `location` has
    one character per byte, and `from_host` is the server that sent it.
    """
    found = _AUTHORITY.match(_BLANK.sub("", location))
    if found is None:
        return False
    if len(found[1]) > _AUTHORITY_CHARS_MAX:
        return True
    authority = unquote_to_bytes(found[1].encode("latin-1")).decode(errors="ignore")
    folded = unicodedata.normalize("NFKC", authority).casefold()
    names = {_skeleton(name) for name in re.split(r"[@:\\]", folded)}
    return any(_skeleton(host) in names for host in {NATIVE_HOST, *RESERVED_HOSTS} - {from_host})


def _skeleton(host: str) -> str:
    """Drop dots, which have several forms in IDNA, and the characters that IDNA ignores."""
    return re.sub(r"[^a-z0-9-]", "", host)
