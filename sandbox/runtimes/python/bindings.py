"""Make componentize-py generate the modules that the SDK imports, such as `wit_world.imports.task`.

By default, that module would be `wit.imports.akshi.agent_v0_1.task`.
"""

import re

from sandbox.worker.settings import INTERFACE_VERSION


def naming_options(wit: str) -> list[str]:
    """Return the options of componentize-py that name a module after each interface in `wit`."""
    options = ["--world-module", "wit_world"]
    for name in re.findall(r"^interface (\S+)", wit, re.MULTILINE):
        interface = f"akshi:agent/{name}@{INTERFACE_VERSION}"
        options += ["--import-interface-name", f"{interface}={name.replace('-', '_')}"]
    return options
