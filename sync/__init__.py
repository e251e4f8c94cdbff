"""Sync: signed journals that every node holds alike, and tasks that are done exactly once.

    engine.py   runs both state machines in one database transaction
    tasks/      sends tasks, receives them, and delivers the answers
    journal/    writes journals, and reconciles them with peers
    storage/    the SQLite database; the machines see only its interface, sql.py
    search.py   finds entries of journals by words and by meaning

Both state machines do no I/O: they get time, randomness and the database as arguments.
"""
