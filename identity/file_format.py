"""Format numbers of files, so that a release refuses files that a newer release wrote.

A later release may write a file that this one would misread or overwrite. So each file carries a
format number, which is compared before anything is read or written:

    writing     put FORMAT where every release finds it: the first field of a map, a header,
                or `PRAGMA user_version`
    reading     call `check_format(path, found, newest=FORMAT)` first
    changing    raise FORMAT by one, and read or migrate the older formats

`sync.storage.migrations` migrates the tables of node.db: add a step there. Files in a standard or
trivial format (keys in PEM, the API's token, the lock) have no place for a number. `HOME/format`
covers them: raise `HOME_FORMAT` when one of them changes. tests/promises/test_file_formats.py lists
every file of a home with its number.
"""

from typing import Final

from identity import cbor
from identity.errors import Malformed, NewerFormat

HOME_FORMAT: Final = 1  # covers the files that have no number of their own


def format_of(data: bytes) -> int:
    """Return the format number in field 1 of a CBOR map, or 0 if there is none."""
    try:
        fields = cbor.loads(data, size_max=len(data))
    except Malformed:
        return 0
    found = fields.get(1) if type(fields) is dict else None
    return found if type(found) is int else 0


def check_format(path: str, found: int, *, newest: int) -> None:
    """Refuse a file whose format `found` is newer than `newest`, the format of this release.

    Raises:
        NewerFormat: a later release wrote the file. Nothing may be written to it.
    """
    if found > newest:
        raise NewerFormat(path, found=found, newest=newest)
