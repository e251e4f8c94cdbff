"""Format version checks, which stop a release from misreading or overwriting newer files.

Each file carries a format number, which is checked before anything else:

    writing     put FORMAT where every release can find it: the first field of a map, a
                header, or `PRAGMA user_version`
    reading     call `check_format(path, found, newest=FORMAT)` first
    changing    increment FORMAT, and read or migrate the older formats

For node.db, add a step to `sync.storage.migrations`. Standard or trivial files (PEM keys, the API
token, the lock) cannot hold a number, so `HOME/format` covers them: increment `HOME_FORMAT` when
one changes. tests/promises/test_file_formats.py lists every file and its number.
"""

from typing import Final

from identity.errors import Malformed, NewerFormat

HOME_FORMAT: Final = 1  # covers the files that have no number of their own


def format_of(data: bytes) -> int:
    """Return the format number in field 1 of a CBOR map, or 0 if there is none."""
    from identity import cbor  # every command loads this module, and few need CBOR

    try:
        fields = cbor.loads(data, size_max=len(data))
    except Malformed:
        return 0
    found = fields.get(1) if type(fields) is dict else None
    return found if type(found) is int else 0


def check_format(path: str, found: int, *, newest: int) -> None:
    """Raise NewerFormat if the file's format `found` is later than the `newest` one supported."""
    if found > newest:
        raise NewerFormat(path, found=found, newest=newest)
