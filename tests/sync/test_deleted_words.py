"""A deleted row's words leave a full-text table, even in the middle of an incremental merge."""

from contextlib import closing

from sync.search import drop_deleted_words
from sync.storage.database import MEMORY, Database

TABLE = "CREATE VIRTUAL TABLE words USING fts5(text, content='', contentless_delete=1)"


def test_words_that_an_unfinished_merge_has_copied_are_dropped():
    with closing(Database.open(MEMORY, schemas=[TABLE])) as database:
        database.execute("INSERT INTO words (rowid, text) VALUES (1, 'password')")
        with database.transaction():
            for row in range(2, 3_000):
                database.execute("INSERT INTO words (rowid, text) VALUES (?, ?)", (row, f"x{row}"))
        database.execute("INSERT INTO words (words, rank) VALUES ('merge', -1)")
        database.execute("DELETE FROM words WHERE rowid = 1")
        drop_deleted_words(database, "words")
        blocks = database.rows("SELECT block FROM words_data")
    assert not any(b"password" in block for (block,) in blocks)
