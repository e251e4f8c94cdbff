"""Format times for pages. Each time names its zone, because the reader may be in another one."""

import time
from contextlib import suppress
from datetime import UTC, datetime, tzinfo

from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.process.machine_clock import local_zone_name
from sandbox.errors import MalformedInput
from sandbox.rules.time_zone import LOCAL, zone_named


def owner_zone(node: NodeStatus) -> tzinfo | None:
    """Return the time zone that the node's agents agree on, or None for the machine's.

    A server's clock is often in UTC, whereas its assistant's time zone is the owner's.
    """
    names = {agent.get("timezone") or LOCAL for agent in node["agents"]} - {LOCAL}
    return _zone(names.pop()) if len(names) == 1 else None


def zone_name(zone: tzinfo | None) -> str:
    """Return the IANA name of `zone`, where None is the machine's time zone."""
    return str(zone or local_zone_name() or time.strftime("%Z")).removeprefix("Etc/")


def clock(ms: int, zone: tzinfo | None, time_format: str = "%H:%M") -> str:
    """Format a timestamp as `18:31 CET` (today), `24 Dec 18:31 CET` or `24 Dec 2025 18:31 CET`."""
    if (at := _moment(ms, zone)) is None:
        return iso(ms)
    now = datetime.now(UTC).astimezone(zone)
    if at.date() == now.date():
        day = ""
    elif at.year == now.year:
        day = "%-d %b "
    else:
        day = "%-d %b %Y "
    abbreviation = "%Z" if f"{at:%Z}".isalpha() else "UTC%Z"  # some zones only have an offset
    return at.strftime(f"{day}{time_format} {abbreviation}")


def due(ms: int, timezone: str) -> str:
    """Format a schedule's due time in its own zone. An empty `timezone` is the machine's.

    >>> due(82_800_000, "Asia/Tokyo")
    'Fri 2 Jan 1970, 08:00 (Asia/Tokyo)'
    """
    zone = _zone(timezone or LOCAL)
    at = _moment(ms, zone)
    return f"{at:%a %-d %b %Y, %H:%M} ({zone_name(zone)})" if at else iso(ms)


def iso(ms: int) -> str:
    """Format a timestamp as ISO 8601 in UTC."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ms / 1_000))


def _zone(name: str) -> tzinfo | None:
    """Return the zone `name`, or None to use the machine's."""
    with suppress(MalformedInput):  # the name may be missing from this machine's zone database
        return zone_named(name)
    return None


def _moment(ms: int, zone: tzinfo | None) -> datetime | None:
    with suppress(ValueError, OverflowError):  # a peer can send a time after the year 9999
        return datetime.fromtimestamp(ms / 1_000, UTC).astimezone(zone)
    return None
