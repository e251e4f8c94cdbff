"""Find damage that would keep a restored node from starting. All functions block."""

from contextlib import closing
from urllib.parse import quote

import apsw

from akshi_mesh.features.backups.generations.files import Generations
from akshi_mesh.process.home import Home
from identity.errors import Malformed
from identity.files import load_trust
from sync.errors import DatabaseDamaged
from sync.storage.database import Database


def check_security_files(home: Home) -> None:
    """Raise Malformed if the node could not read its trust store or its generations."""
    load_trust(home.path)
    Generations.load(home)


def check_pinned_file(path: str) -> None:
    """Raise DatabaseDamaged if node.db is corrupt. The file must be complete, and must not change.

    The WAL is ignored, since a newer version of a page there would hide damage in the file.
    """
    Database.read_only(path).close()  # this registers the VFS that verifies the checksums
    flags = apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI
    try:
        with closing(apsw.Connection(f"file:{quote(path)}?immutable=1", flags, "cksmvfs")) as file:
            verdict = file.pragma("quick_check", 1)
    except (apsw.CorruptError, apsw.IOError, apsw.NotADBError) as failure:
        verdict = str(failure)
    if verdict != "ok":
        raise DatabaseDamaged(path, verdict.splitlines()[-1])


def find_damage(unpacked: Home) -> str | None:
    """Describe the first damage in an unpacked backup, or return None if there is none."""
    try:
        check_security_files(unpacked)
        if not unpacked.database_path.exists():
            return None
        with closing(Database.read_only(str(unpacked.database_path), as_found=True)) as database:
            problems = database.check()
    except Malformed as damage:
        return f"a file is damaged: {damage.why.removeprefix(f'{unpacked.path}/')}"
    except DatabaseDamaged as damage:
        problems = [damage.why]
    return f"its database is damaged: {' '.join(problems[0].split())}" if problems else None
