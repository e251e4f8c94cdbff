"""Tell the owner that a node has stood down, or that two machines claim its key."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from akshi_mesh.api.findings import failed, warned
from akshi_mesh.context.home_hooks import HomeHooks
from akshi_mesh.features.backups.generations.files import Generations
from identity.errors import AkshiError

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding
    from akshi_mesh.process.home import Home
    from identity.generations import Generation

TAKE_OVER: Final = (
    "only if this machine should replace the other one: akshi-node backup --take-over"
)
CONFLICT: Final = (
    "this device was also restored on another machine, and neither has replaced the other"
)


class StandDownNotice(NamedTuple):
    why: str
    hint: str


def notice_of(newer: Generation) -> StandDownNotice:
    """Return the notice for a node that the generation `newer` has superseded."""
    when = time.strftime("%Y-%m-%d %H:%M", time.localtime(newer.signed_ms / 1000))
    why = f"this node has stood down, because another machine took over its key on {when}"
    return StandDownNotice(why, TAKE_OVER)


def stood_down(home: Home) -> StandDownNotice | None:
    """Return why the node in `home` must not run, or None if it may. Raises IdentityError."""
    newer = Generations.load(home).superseded_by
    return notice_of(newer) if newer else None


def findings(hooks: HomeHooks, home: Home) -> list[Finding]:
    """Return the `doctor` findings about the generations in `home`."""
    try:
        stored = Generations.load(home)
    except AkshiError as error:
        return [failed("generation", str(error), error.hint or "")]
    if stored.superseded_by:
        why = notice_of(stored.superseded_by).why
    elif stored.has_conflict and stored.within(hooks.devices.stored_group(home).id).has_conflict:
        why = CONFLICT
    else:
        return []
    return [warned("generation", why, TAKE_OVER)]
