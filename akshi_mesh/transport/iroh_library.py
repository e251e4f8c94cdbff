"""Check that the extra `anywhere` is installed, without loading its library."""

import importlib
import shlex
import sys
from importlib import metadata

from akshi_mesh.transport.errors import BrokerLost
from akshi_mesh.transport.iroh_side.frames import VERSION


def require_iroh() -> None:
    """Raise BrokerLost with an install hint unless the required iroh version is installed."""
    importlib.invalidate_caches()  # the owner may have installed it while the node runs
    try:
        found = metadata.version("iroh")
    except metadata.PackageNotFoundError:
        found = ""
    if found != VERSION:
        state = f"and {found} is installed" if found else "which is not installed"
        # This project is not on a package index, so pip cannot install the extra by name.
        hint = f"{shlex.quote(sys.executable)} -m pip install iroh=={VERSION}"
        raise BrokerLost(f"an iroh relay needs the library iroh {VERSION}, {state}", hint=hint)
