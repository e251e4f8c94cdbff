"""Operations to configure and test notifications."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.notify.service import NotifyService

SENDING_S = 60.0  # covers the timeouts of both a webhook and the desktop


@dataclass(frozen=True, slots=True)
class SentTest:
    """The result of sending a test notification.

    Attributes:
        places: the destinations that received the notification.
        has_link: whether the notification linked to the dashboard.
    """

    places: tuple[str, ...]
    has_link: bool


operations = Operations("notify")


@operations.changes(timeout_s=SENDING_S)
async def set_(
    notify: NotifyService,
    webhook: str,
    *,
    format: Literal["json", "text"] = "json",
    name: str | None = None,
    details: bool = False,
) -> SentTest:
    """Send a test to `webhook` and, if it succeeds, save [notify] with all events enabled."""
    return await notify.set(webhook, format=format, name=name, details=details)


@operations.changes(timeout_s=SENDING_S)
async def test(notify: NotifyService) -> SentTest:
    """Send a test notification.

    Example: akshi-node notify test
    """
    return await notify.test()


@operations.changes(urgent=True)
async def off(notify: NotifyService) -> Done:
    """Turn notifications off.

    Example: akshi-node notify off
    """
    await notify.turn_off()
    return {"note": "notifications are turned off"}


@operations.reads()
async def is_on(notify: NotifyService) -> bool:
    """Return whether notifications have a destination."""
    return notify.is_on
