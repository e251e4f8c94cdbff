"""Choose where notifications go, and test the way."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.notify.service import NotifyService

SENDING_S = 60.0  # a webhook and a desktop, each with its time to answer


@dataclass(frozen=True, slots=True)
class SentTest:
    """A test that has arrived at `places`. It `has_link` if the dashboard has an address."""

    places: tuple[str, ...]
    has_link: bool


operations = Operations("notify")


@operations.changes(timeout_s=SENDING_S)
async def set_(
    notify: "NotifyService",
    webhook: str,
    *,
    format: Literal["json", "text"] = "json",
    name: str | None = None,
    details: bool = False,
) -> SentTest:
    """Send a test to `webhook`; if it arrives, write [notify], with all kinds of events."""
    return await notify.set(webhook, format=format, name=name, details=details)


@operations.changes(timeout_s=SENDING_S)
async def test(notify: "NotifyService") -> SentTest:
    """Send a test message.

    Example: akshi-node notify test
    """
    return await notify.test()


@operations.changes(urgent=True)
async def off(notify: "NotifyService") -> Done:
    """Send no more messages.

    Example: akshi-node notify off
    """
    await notify.turn_off()
    return {"note": "this node sends no notifications"}
