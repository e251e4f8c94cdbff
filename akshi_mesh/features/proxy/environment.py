"""Point out proxy environment variables, which the node does not follow.

A service does not inherit the shell's variables, so only `[proxy]` works the same everywhere.
"""

import os
from typing import Final

from akshi_mesh.config.model import Config
from akshi_mesh.features.proxy.config import ProxyConfig

VARIABLES: Final = (
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "ALL_PROXY",
    "all_proxy",
)


def unused_proxy(config: Config) -> str | None:
    """Return a notice if the environment names a proxy but `config` has none.

    The notice omits the variable's value, which may contain a password.
    """
    variable = next((name for name in VARIABLES if os.environ.get(name)), None)
    if variable is None or config.section(ProxyConfig).url is not None:
        return None
    return (
        f"{variable} is set, but the node connects directly; to use the proxy, "
        'set url = "http://HOST:PORT" under [proxy] in runtime.toml'
    )
