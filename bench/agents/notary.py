"""Read a note and a page, and write both into the journal: a source, an exit and a store."""

import akshi


def answer(task: akshi.Task) -> str:
    note = akshi.filesystem.read_file("/notes/a.md").decode()
    page = akshi.http.fetch(task.text).text
    akshi.journal.append("seen", note + page[:100])
    return note
