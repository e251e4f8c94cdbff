"""Full-text and vector search in an agent's database: what works and what is forbidden."""

import json

import pytest

from sandbox.errors import ActFailed
from tests.attacks.sql_guest import TASK, Guest


def test_full_text_search_works_before_and_after_commit(tmp_path) -> None:
    writer = Guest(tmp_path / "a.db")
    writer.does("CREATE VIRTUAL TABLE notes USING fts5(text, tokenize = 'porter')")
    writer.does("CREATE VIRTUAL TABLE terms USING fts5vocab(notes, row)")
    writer.does("INSERT INTO notes VALUES ('red kites'), ('green tea')")
    find = "SELECT highlight(notes, 0, '<', '>') FROM notes WHERE notes MATCH ? ORDER BY rank"
    assert writer.asks(find, "kite") == [["red <kites>"]]
    writer.sql.commit(TASK, b"")
    writer.sql.close()
    reader = Guest(tmp_path / "a.db")
    assert reader.asks(find, "tea") == [["green <tea>"]]
    assert reader.asks("SELECT count(*) AS encoding FROM terms") == [[4]]
    reader.does("DROP TABLE notes")


def test_the_nearest_vector_is_found(tmp_path) -> None:
    guest = Guest(tmp_path / "a.db")
    guest.does("CREATE VIRTUAL TABLE v USING vec0(a float[1536])")
    for number in range(20):
        guest.does("INSERT INTO v (rowid, a) VALUES (?, ?)", number, json.dumps([number] * 1536))
    near = json.dumps([6.9] * 1536)
    assert guest.asks("SELECT rowid FROM v WHERE a MATCH ? AND k = 2", near) == [[7], [6]]
    assert guest.asks("SELECT vec_distance_l2('[0, 3]', '[4, 0]')") == [[5]]
    guest.does("DROP TABLE v")


def test_virtual_tables_give_no_access_to_forbidden_features(tmp_path) -> None:
    guest = Guest(tmp_path / "a.db")
    guest.does("CREATE VIRTUAL TABLE f USING fts5(a)")
    guest.is_refused("PRAGMA data_version")
    guest.is_refused("PRAGMA encoding")
    guest.is_refused("/**/ PRAGMA encoding = 'UTF-16'")
    guest.is_refused("/**/ pragma 'ENCODING' = 'UTF-16'")
    guest.is_refused("SELECT * FROM pragma_encoding", "belongs to the node")
    guest.is_refused("SELECT fts5('x')")
    guest.is_refused("SELECT vec_debug()")
    guest.is_refused("CREATE VIRTUAL TABLE temp.t USING fts5(a)", "not allowed")
    assert guest.fails("DELETE FROM f_data")
    assert guest.fails(
        "CREATE VIRTUAL TABLE spy USING fts5(result, content=akshi_ended, content_rowid=task)",
        "SELECT * FROM spy",
    )


def test_database_over_lowered_limit_is_readable_but_cannot_grow(tmp_path) -> None:
    large = Guest(tmp_path / "a.db", file_bytes=4 << 20)
    large.does("CREATE TABLE t (a)")
    for _ in range(20):
        large.does("INSERT INTO t VALUES (zeroblob(100000))")
    assert 2_000_000 < large.asks("SELECT akshi_room()")[0][0] < 2_200_000
    large.sql.commit(TASK, b"")
    large.sql.close()
    small = Guest(tmp_path / "a.db", file_bytes=1 << 20)
    assert small.asks("SELECT count(*), akshi_room() FROM t") == [[20, 0]]
    with pytest.raises(ActFailed, match="1 MiB; raise database_mb"):
        small.does("INSERT INTO t VALUES (zeroblob(100000))")
