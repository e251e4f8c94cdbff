"""Recognize MCP servers that launch a browser, which needs the /proc that their jail lacks.

Such a server passes its test run, because it only launches the browser at the first tool call.
"""

from collections.abc import Sequence
from typing import Final

from akshi_mesh.features.mcp.adding.recipe import package_of
from akshi_mesh.features.mcp.setup import Dialog

_DRIVERS: Final = ("playwright", "puppeteer", "chrome-devtools", "selenium")
# With one of these options, the server connects to a browser that is already running.
_CONNECT_OPTIONS: Final = frozenset(
    {"--cdp-endpoint", "--browser-url", "--browserUrl", "--ws-endpoint", "--wsEndpoint"}
)
_PLAYWRIGHT_PORT: Final = 8931  # as in its README


def warn_of_browser(argv: Sequence[str], agent: str, name: str, dialog: Dialog) -> None:
    """Warn if the MCP server command `argv` would launch a browser, which fails in a jail.

    The warning suggests running the server separately, and adding it to `agent` by URL.
    """
    package = package_of(argv)
    program = " ".join(package.wanted if package else argv[:2])
    options = {word.partition("=")[0] for word in argv}
    if not any(driver in program for driver in _DRIVERS) or options & _CONNECT_OPTIONS:
        return
    how = "as an HTTP server"
    url = "URL"
    if "@playwright/mcp" in program:
        how = f"with --port {_PLAYWRIGHT_PORT}"
        url = f"http://localhost:{_PLAYWRIGHT_PORT}/mcp"
    dialog.note(
        f"a browser cannot start in the jail, so the tools of {name} that need one will fail; "
        f"if you trust the server, run it yourself {how}, and add its URL instead",
        hint=f"akshi-node mcp add {name} --agent {agent} --replace {url}",
    )
