"""Replicated signed journals, and exactly-once task delivery. Start with `engine.py`.

    engine.py   runs both state machines in one database transaction
    tasks/      sends and receives tasks, and delivers their results
    journal/    writes journals and reconciles them with peers
    storage/    the SQLite database; the state machines see only its interface, sql.py
    support.py  the features that each peer supports
    search.py   keyword and semantic search over journals

Neither state machine does I/O. Time, randomness and the database are passed in.
"""

import sys

# This package shadows a user's own `sync` directory if that has no __init__.py. Add the directory
# to our path, so that its modules can still be imported.
if not sys.flags.safe_path and (_own := f"{sys.path[0] or '.'}/{__name__}") not in __path__:
    __path__.append(_own)

try:
    import identity.errors  # noqa: F401
except ModuleNotFoundError as _failure:
    _file = getattr(sys.modules.get("identity"), "__file__", None)
    raise ImportError(
        f"{_file} hides the package `identity` of akshi-mesh: rename it, or import akshi_mesh first"
    ) from _failure
