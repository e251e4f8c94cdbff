"""Store each journal entry in the database, and return their number and the starting time."""

import akshi


def answer(task: akshi.Task) -> str:
    started_ms = akshi.task.now()
    akshi.database.execute("CREATE TABLE IF NOT EXISTS entries (at_ms, tag, text)")
    rows = [(entry.at_ms, entry.tag, entry.text) for entry in task.entries]
    akshi.database.execute_many("INSERT INTO entries VALUES (?, ?, ?)", rows)
    [[stored]] = akshi.database.query("SELECT max(rowid) FROM entries").rows
    return f"{stored} {started_ms}"
