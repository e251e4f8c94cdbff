"""Give a jailed program the node's local time, and the zone databases that the node uses."""

import zoneinfo
from collections.abc import Mapping
from pathlib import Path

from sandbox.jail.policy import JailPolicy


def with_time_zones(program: JailPolicy, environ: Mapping[str, str]) -> JailPolicy:
    """Return the policy `program` with the time zone settings in `environ`. This blocks.

    The program's own variables take precedence. Without `has_local_zone`, local time is UTC.
    """
    # Pass the settings on unchanged, because Node.js and Java need the zone's name.
    settings = {name: environ[name] for name in ("TZ", "TZDIR", "PYTHONTZPATH") if name in environ}
    if not program.has_local_zone:
        settings["TZ"] = "UTC"
    folders = map(Path, (*zoneinfo.TZPATH, settings.get("TZDIR", "")))
    paths = [folder for folder in folders if folder.is_dir()]
    if (file := Path(settings.get("TZ", "").removeprefix(":"))).is_file():
        paths.append(file)
    readable = [str(path) for path in paths if path.is_absolute() and not _exposes(path, program)]
    return program._replace(
        env=tuple((settings | dict(program.env)).items()), read=(*program.read, *readable)
    )


def _exposes(path: Path, program: JailPolicy) -> bool:
    """Return whether `path` overlaps a hidden path, for which the jail would refuse to start."""
    real = path.resolve()
    hidden = (Path(secret).resolve() for secret in program.hidden)
    return any(real.is_relative_to(secret) or secret.is_relative_to(real) for secret in hidden)
