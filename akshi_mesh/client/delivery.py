"""Wait until a write, an entry or a record has reached a peer."""

import time
from collections.abc import Mapping
from typing import Any, Final

from akshi_mesh.api.operation import Operation
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.features.journal import operations

POLL_S: Final = 50.0  # per request, since proxies close one that is silent for a minute


async def wait_synced(
    requests: RequestSender, subject: object, peer: str, wait_s: float, *, files: bool
) -> bool:
    operation, arguments = _question(subject)
    end_s = time.monotonic() + wait_s

    async def ask() -> bool:
        left_s = max(0.0, min(end_s - time.monotonic(), POLL_S))
        passed = operation.bind(*arguments, peer, wait_s=left_s, files=files)
        return bool(await requests.call(operation, passed))

    while not await requests.with_retries(ask, end_s=end_s):
        if not time.monotonic() < end_s:
            return False
    return True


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
