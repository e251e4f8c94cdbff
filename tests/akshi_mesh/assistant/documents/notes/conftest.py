"""Fixtures for the tests of notes."""

from contextlib import closing

import pytest

from tests.akshi_mesh.assistant.documents.notes.notes_desk import Desk


@pytest.fixture
def desk(tmp_path):
    desk = Desk(tmp_path)
    (desk.folder / "Shopping.md").write_text("- eggs\n- tea\n")
    with closing(desk.database):
        yield desk
