"""Repair a lock for all platforms in which a library has no wheel for this machine.

uv's universal resolution accepts a version that has a wheel for any platform, and takes its files
from only one index. pip would find another version, or the same version on another index. So we
resolve again for this machine alone, and merge the two results. Other machines keep their pins.
"""

import platform
import sys
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache

from packaging.markers import Marker
from packaging.tags import Tag, sys_tags
from packaging.utils import parse_wheel_filename

from akshi_mesh.authoring.environments.lock import LockedLibrary
from akshi_mesh.authoring.locks import Pin


@cache
def _supported_tags() -> frozenset[Tag]:
    return frozenset(sys_tags())


def applies_here(marker: Marker | str | None) -> bool:
    """Raises ValueError if the marker is invalid."""
    return not marker or Marker(str(marker)).evaluate()


def without_wheel_here(pins: Iterable[Pin]) -> list[Pin]:
    """Return the pins that this machine needs, but whose wheels are all for other machines."""
    return [
        pin
        for pin in pins
        if pin.wheels
        and applies_here(pin.marker)
        and all(_supported_tags().isdisjoint(parse_wheel_filename(name)[3]) for name in pin.wheels)
    ]


def merge(
    universal: Sequence[LockedLibrary], local: Sequence[LockedLibrary]
) -> list[LockedLibrary]:
    """Return libraries that equal `local` on machines like this one, and `universal` elsewhere."""
    facts = {
        "sys_platform": sys.platform,
        "platform_machine": platform.machine(),
        "python_version": f"3.{sys.version_info.minor}",
    }
    here = " and ".join(f'{name} == "{value}"' for name, value in facts.items())
    elsewhere = " or ".join(f'{name} != "{value}"' for name, value in facts.items())
    pending = {(library.name, library.version): library for library in local}
    merged = []
    for library in universal:
        if not applies_here(library.marker):
            merged.append(library)
        elif same := pending.pop((library.name, library.version), None):
            merged.append(replace(library, hashes=library.hashes + same.hashes))
        else:
            marker = f"({library.marker}) and ({elsewhere})" if library.marker else elsewhere
            merged.append(replace(library, marker=marker))
    return merged + [replace(library, marker=here) for library in pending.values()]
