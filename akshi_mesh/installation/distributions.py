"""Tell the full package from the slim `akshi-mesh-client`, which installs some of the same files.

Installers let one distribution overwrite another's files, so two different versions in one
environment leave a mixture of both. These checks run at import, and `importlib.metadata` would load
40 modules.
"""

import os
import sys
from typing import Final

_PACKAGE: Final = os.path.dirname(os.path.dirname(__file__))
_NAMES: Final = ("akshi_mesh", "akshi_mesh_client")
_UNINSTALL: Final = (
    f"run `{sys.executable} -m pip uninstall akshi-mesh akshi-mesh-client` (or `uv pip uninstall`)"
)


def refuse_mixed_versions() -> None:
    """Raise ImportError if both distributions are installed here, in different versions."""
    try:
        entries = os.listdir(os.path.dirname(_PACKAGE))
    except OSError:  # a zipped or frozen application has no such folder
        return
    versions = {}
    for entry in entries:
        name, _, version = entry.removesuffix(".dist-info").partition("-")
        if name in _NAMES and entry.endswith(".dist-info"):
            versions[name] = version
    if len(set(versions.values())) > 1:
        full, slim = (versions[name] for name in _NAMES)
        raise ImportError(
            f"akshi-mesh {full} and akshi-mesh-client {slim} have overwritten each other's files: "
            f"{_UNINSTALL}, and then install only one of them from your clone"
        )


def require_full_package(feature: str) -> None:
    """Raise ImportError naming `feature` if only the slim distribution is installed."""
    if not os.path.exists(os.path.join(_PACKAGE, "node.py")):
        raise ImportError(
            f"{feature} needs the full package, but only akshi-mesh-client is installed: "
            f"{_UNINSTALL}, and then install the top folder of your clone"
        )
