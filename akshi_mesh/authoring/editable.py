"""Explain a failed import of a library that a project's environment only links to.

uv installs a workspace member or an editable path dependency as a link to its source. If that is
outside the project, the import works with `uv run`, but the jail cannot see the source.
"""

import json
import shlex
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote, urlsplit

from akshi_mesh.authoring.requirements import read_text
from akshi_mesh.presentation.escape import escape_text
from sandbox.errors import InvalidAgent


def why_not_importable(folder: Path, failure: str) -> str:
    """Return a hint if such a library may have caused the program's `failure`, or else ""."""
    linked = sorted(_linked_outside(folder)) if "No module named" in failure else []
    if not linked:
        return ""
    options = [word for name in linked for word in ("--no-editable-package", name)]
    command = shlex.join(["uv", "sync", "--directory", str(folder), *options])
    why = f"the jail cannot see the editable source of {', '.join(linked)}"
    return escape_text(f"{why}, so install a copy: {command}")


def _linked_outside(folder: Path) -> Iterator[str]:
    """Yield the names of the editable libraries whose source is outside `folder` (PEP 610)."""
    for environment in (".venv", "venv"):
        for record in folder.glob(f"{environment}/lib/*/site-packages/*.dist-info/direct_url.json"):
            with suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
                with suppress(OSError, InvalidAgent):
                    origin = json.loads(read_text(record))
                    source = Path(unquote(urlsplit(origin["url"]).path)).resolve()
                    is_outside = not source.is_relative_to(folder.resolve())
                    if origin["dir_info"].get("editable") and is_outside:
                        yield record.parent.name.partition("-")[0]
