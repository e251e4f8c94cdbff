"""`backup.json` is parsed as hostile input."""

import json
import random
from contextlib import suppress
from pathlib import Path

import pytest

from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups.contents import FILE_NAME, BackupContents, SavedFolder


def take(folder: Path, folders: object) -> BackupContents:
    for name in (".folders/a", ".folders/b", "security"):
        (folder / name).mkdir(parents=True, exist_ok=True)
    (folder / FILE_NAME).write_text(json.dumps({"home": "/h", "made_ms": 1, "folders": folders}))
    return BackupContents.extract_from(folder)


def test_contents_round_trip(tmp_path: Path) -> None:
    saved = SavedFolder.of("/srv/my notes")
    (tmp_path / saved.stored).mkdir(parents=True)
    contents = BackupContents("/h", 1, ("clerk",), (saved,))
    contents.write(tmp_path)
    assert BackupContents.extract_from(tmp_path) == contents


@pytest.mark.parametrize(
    "folders",
    [
        *([(path, ".folders/a")] for path in ("", "/", "a", "/a/../b", "/a/", "//a", "/a\0")),
        *([("/a", name)] for name in ("security", ".folders", ".folders/../security", "/etc")),
        [("/\ud800", ".folders/a")],
        [("/a", ".folders/missing")],
        [("/a", ".folders/a"), ("/a", ".folders/b")],
        [("/a/b", ".folders/a"), ("/a", ".folders/b")],
        [("/a", ".folders/a"), ("/b", ".folders/a")],
    ],
)
def test_contents_with_unsafe_folders_are_refused(
    tmp_path: Path, folders: list[tuple[str, str]]
) -> None:
    with pytest.raises(UsageError):
        take(tmp_path, [{"path": path, "stored": stored} for path, stored in folders])


def test_any_folder_list_yields_safe_folders_or_usage_error(tmp_path: Path) -> None:
    draw = random.Random(1)
    values = [None, 1, [], {}, "/a", "/a/b", "/b", "/..", ".folders/a", ".folders/b", "security"]
    for _ in range(500):
        entries = [{"path": draw.choice(values), "stored": draw.choice(values)} for _ in range(2)]
        with suppress(UsageError):
            for saved in take(tmp_path, draw.choice([entries, entries[:1], *values])).folders:
                assert saved.path in ("/a", "/a/b", "/b")
                assert saved.stored.startswith(".folders/")
