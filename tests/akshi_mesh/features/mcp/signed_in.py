"""An agent whose remote server requires a login. Uses the real vault and OAuth flow, no browser."""

from pathlib import Path

import httpx2

from akshi_mesh.api.operation import OWNER
from akshi_mesh.commands.mcp.oauth import LoginOptions, sign_in
from akshi_mesh.features.mcp import operations
from akshi_mesh.features.mcp.login.tokens import Logins
from akshi_mesh.process.home import Home
from sandbox.agent_spec import McpServerSpec
from sync.storage.database import Database
from tests.akshi_mesh.features.mcp.world import AGENT, World
from tests.akshi_mesh.features.secrets import world as secrets_world


class LoginWorld(World):
    """One run of a node. A second instance with the same `folder` and `database` is a restart."""

    def __init__(self, spec: McpServerSpec, folder: Path, database: Database | None = None) -> None:
        home = Home(folder / "home")
        home.create()
        self.vault = vault = secrets_world.World(home, database=database)
        self.logins = logins = Logins(
            vault.database,
            secrets=vault.broker,
            vault=vault.service,
            wall_ms=lambda: vault.now_ms,
        )
        super().__init__(spec, database=vault.database, secrets=vault.broker, logins=logins)

    async def sign_in(self, options: LoginOptions | None = None) -> None:
        """Do what `mcp login` does."""
        whose = {"agent": AGENT, "server": "tools"}
        target = await operations.begin_login.run(self.servers, OWNER, whose)

        async def ask(**request):
            return await operations.ask_issuer.run(self.servers, OWNER, whose | request)

        client, tokens = await sign_in(
            target, options or LoginOptions(), "http://127.0.0.1:3000", consent, ask
        )
        found = {"client": client, "tokens": tokens}
        await operations.finish_login.run(self.servers, OWNER, whose | found)


async def consent(page: str, _state: str = "") -> str:
    """Return the URL to which an auto-consenting issuer redirects the browser."""
    async with httpx2.AsyncClient(trust_env=False, verify=False, timeout=60) as browser:  # no TLS
        return (await browser.get(page)).headers["location"]
