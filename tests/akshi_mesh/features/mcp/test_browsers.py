"""`mcp add` says what to do about a server that launches a browser."""

import pytest

from akshi_mesh.features.mcp.adding.browsers import warn_of_browser
from akshi_mesh.features.mcp.setup import Dialog


@pytest.mark.parametrize(
    ("command", "urls"),
    [
        ("npx @playwright/mcp@latest --headless", ["http://localhost:8931/mcp"]),
        ("npx -y chrome-devtools-mcp@latest", ["URL"]),
        ("npx @playwright/mcp --cdp-endpoint=http://localhost:9222", []),
        ("uvx mcp-server-git --repository /src/playwright", []),
    ],
)
def test_only_servers_that_launch_a_browser_get_the_hint(command, urls):
    dialog = Dialog()
    warn_of_browser(command.split(), "a", "b", dialog)
    assert [note.partition("mcp add b --agent a --replace ")[2] for note in dialog.notes] == urls
