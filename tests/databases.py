"""Empty in-memory databases, copied from a template, which is much faster than `CREATE`."""

from functools import cache

from sync.storage.database import MEMORY, Database


def empty_database(schemas, kind=Database):
    """Return the equivalent of `kind.open(MEMORY, schemas=schemas)`."""
    database = kind.open(MEMORY, schemas=())
    # `Database.restore` would reset settings such as `secure_delete`.
    with database._connection.backup("main", _template(tuple(schemas)), "main") as backup:
        backup.step()
    return database


@cache
def _template(schemas):
    return Database.open(MEMORY, schemas=schemas)._connection
