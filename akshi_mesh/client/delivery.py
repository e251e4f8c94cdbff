"""Wait until a write, an entry or a record has reached a peer."""

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.operation import Operation
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.features.journal import operations

POLL_S: Final = 50.0  # per request, since proxies close one that is silent for a minute
FIRST_POLL_S: Final = 3.0  # it doubles, so that the reason for a long wait is logged early


async def wait_synced(
    requests: RequestSender, subject: object, peer: str, wait_s: float, *, files: bool
) -> bool:
    operation, arguments = _question(subject)
    end_s = time.monotonic() + wait_s
    poll_s = FIRST_POLL_S
    logged: set[str] = set()

    async def ask() -> bool:
        left_s = max(0.0, min(end_s - time.monotonic(), poll_s))
        passed = operation.bind(*arguments, peer, wait_s=left_s, files=files)
        is_synced = bool(await requests.call(operation, passed))
        if not is_synced and wait_s > 0:
            await _log_obstacle(requests, str(arguments[0]), peer, logged)
        return is_synced

    while not await requests.with_retries(ask, end_s=end_s):
        if not time.monotonic() < end_s:
            return False
        poll_s = min(2 * poll_s, POLL_S)
    return True


async def _log_obstacle(requests: RequestSender, journal: str, peer: str, logged: set[str]) -> None:
    """Log why `peer` does not sync, if the node knows a reason that is not yet in `logged`."""
    why = None
    # A node that is stopping must not change the result.
    with suppress(Unavailable):
        operation = operations.why_unsynced
        why = await requests.call(operation, operation.bind(journal, peer))
    if why and why not in logged:
        import logging  # every command loads this module, and few of them log anything

        logged.add(why)
        logging.getLogger("akshi_mesh.client").warning("%r is not synced yet: %s", journal, why)


def _question(subject: object) -> tuple[Operation[..., Any], tuple[object, object]]:
    """Return the operation that asks about `subject`, and its first arguments."""
    journal, place, places, record_id = (
        subject.get(name) if isinstance(subject, Mapping) else getattr(subject, name, None)
        for name in ("journal", "place", "places", "id")
    )
    if journal is None:
        raise TypeError(f"expected a write, an entry or a record, not {type(subject).__name__}")
    if place or places or record_id is None:
        return operations.wait_synced, (journal, [place] if place else places)
    from akshi_mesh.features.records.operations import wait_synced as wait_for_record

    return wait_for_record, (journal, record_id)
