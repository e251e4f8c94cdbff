"""The node detects exactly the changes that the documents agent can see."""

import os

import pytest

from akshi_mesh.assistant.documents.folders import digest_of

CHANGES = {
    "a new file": (True, lambda at: (at / "shelf/below/new.txt").touch()),
    "a new name": (True, lambda at: (at / "shelf/below/a.txt").rename(at / "shelf/a.txt")),
    "a new time": (True, lambda at: os.utime(at / "shelf/below/a.txt", (1, 1))),
    "a new mode": (True, lambda at: (at / "shelf/below/a.txt").chmod(0o400)),
    "a lock of Word": (False, lambda at: (at / "shelf/~$a.docx").touch()),
    "a hidden file": (False, lambda at: (at / "shelf/.DS_Store").touch()),
    "the node's home": (False, lambda at: (at / "shelf/home/node.db").touch()),
    "behind a link": (False, lambda at: (at / "outside/b.txt").touch()),
}


@pytest.mark.parametrize("name", CHANGES)
def test_folder_digest_changes_only_for_visible_files(name, tmp_path):
    for folder in ("shelf/below", "shelf/home", "outside"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "shelf/below/a.txt").write_text("tea")
    (tmp_path / "shelf/link").symlink_to(tmp_path / "outside")
    folders, home = [str(tmp_path / "shelf")], str(tmp_path / "shelf/home")
    before, (is_noticed, change) = digest_of(folders, hidden=home), CHANGES[name]
    change(tmp_path)
    assert (digest_of(folders, hidden=home) != before) == is_noticed
