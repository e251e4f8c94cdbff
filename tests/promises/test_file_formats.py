"""Every file in a home has a format version, and files in a newer format are left untouched.

When you add a file to the home, list it here: either it contains its own format number, or
`HOME/format` covers it.
"""

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from fnmatch import fnmatch
from pathlib import Path

import apsw
import pytest

from identity import cbor
from testnet.processes import COMMAND
from tests import forks
from tests.forks import ForkedNode
from tests.promises.world import directory, typed

pytestmark = pytest.mark.slow("processes")

SECRET = "a-value-that-is-not-guessed"


def raise_pragma(path: Path) -> None:
    database = apsw.Connection(str(path))
    database.execute("PRAGMA user_version = 99")
    database.close()


def raise_json(path: Path) -> None:
    document = json.loads(path.read_text())
    path.write_text(json.dumps({**document, "version": 99}))


def raise_cbor(path: Path) -> None:
    fields = cbor.loads(path.read_bytes())
    assert isinstance(fields, dict)
    path.write_bytes(cbor.dumps({**fields, 1: 99}))


def raise_text(path: Path) -> None:
    path.write_text("99\n")


NUMBERED: dict[str, Callable[[Path], None]] = {
    "node.db": raise_pragma,
    "security/trust.json": raise_json,
    "security/secrets.box": raise_cbor,
    "format": raise_text,
}
# Standard, trivial or derived files, which `HOME/format` covers.
COVERED_BY_HOME_FORMAT = (
    *(".gitignore", "runtime.toml", "reserve", "node.kept", "node.db-wal", "node.db-shm"),
    *("node.db-counter", "node.db-wal-link", "node.db-erased"),
    *("security/node_key.pem", "security/revocation.cbor", "security/api.token"),
    *("security/secrets.key", "run/lock", "run/config", "run/hang.txt", "cache/*"),
)


@pytest.fixture(scope="module")
def home() -> Iterator[Path]:
    """Yield a home that contains every kind of file."""
    with directory() as place:
        node = ForkedNode.create("n", place / "home", "[mesh]\nnetwork = 'akshi'\n")
        path = node.home.path
        options = ["--endpoint", "https://example.org", "--key", "file", "--home"]
        subprocess.run(
            [*COMMAND, "secrets", "set", "key", *options, str(path)],
            input=SECRET.encode(),
            check=True,
            timeout=60,
        )
        node.launch()
        node.wait_ready()
        try:
            stranger = "did:key:z6MkiTBz1ymuepAQ4HEHYSF1H8quG5GLVVQR3djdX3mDooWp"
            assert typed(path, "trust", "add", stranger).code == 0
            assert typed(path, "journal", "append", "notes", "hello").code == 0
        finally:
            # Stop gracefully, so that no changes remain in the write-ahead log.
            assert typed(path, "stop").code == 0
            assert node.process is not None
            assert node.process.wait(60) == 0
            node.stop()
        yield path


def files_of(home: Path) -> list[str]:
    return sorted(str(path.relative_to(home)) for path in home.rglob("*") if path.is_file())


def test_every_file_of_a_home_has_a_format(home: Path) -> None:
    unknown = [
        name
        for name in files_of(home)
        if name not in NUMBERED
        and not any(fnmatch(name, known) for known in COVERED_BY_HOME_FORMAT)
    ]
    assert not unknown, "give it a number (identity/file_format.py) and a line in this file"
    assert set(NUMBERED) <= set(files_of(home))


@pytest.mark.parametrize("name", NUMBERED)
def test_a_file_of_a_later_release_is_refused_and_nothing_is_written(home: Path, name: str) -> None:
    with directory() as place:
        later = place / "home"
        shutil.copytree(home, later, ignore=shutil.ignore_patterns("api.sock"))
        NUMBERED[name](later / name)
        before = {file: (later / file).read_bytes() for file in files_of(later)}
        refused = forks.run(
            [*COMMAND, "run", "--listen", "127.0.0.1:0", "--home", str(later)], timeout=60
        )
        assert refused.returncode == 2, refused.stderr
        assert "was written by a later release of akshi-node (format 99" in refused.stderr
        assert "hint: " in refused.stderr
        kept = {
            file: data for file, data in before.items() if not file.startswith(("run/", "node.db-"))
        }
        changed = [file for file, data in kept.items() if (later / file).read_bytes() != data]
        assert not changed
