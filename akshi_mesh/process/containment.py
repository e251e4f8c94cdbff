"""Keep errors in best-effort work, such as notifications, from crashing the node."""

from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from sandbox.errors import first_of, place_of
from sync.errors import DatabaseDamaged

log = structlog.get_logger()


@contextmanager
def contained(event: str, **facts: object) -> Iterator[None]:
    """Log any exception in the block as `event`, and suppress it.

    An unexpected error in a service normally stops the node, but a failed notification does not
    justify that. `DatabaseDamaged` still propagates.
    """
    try:
        yield
    except Exception as failure:
        first = first_of(failure)
        if isinstance(first, DatabaseDamaged):
            raise
        why = str(first) or f"{type(first).__name__} at {place_of(failure)}"
        log.warning(event, why=why, **facts)
