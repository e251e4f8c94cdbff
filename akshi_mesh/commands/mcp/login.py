"""`mcp login`: sign in to a remote server, and give the tokens to the node."""

from functools import partial
from typing import Annotated, Any

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.mcp import operations
from akshi_mesh.presentation import human


def login(
    session: Session,
    server: Annotated[
        str, Argument("AGENT/SERVER", help="Agent and server, as `mcp list` prints them.")
    ],
    *,
    client_id: Annotated[
        str | None,
        Option(
            metavar="ID", help="The ID of an OAuth client that you registered, or its metadata URL."
        ),
    ] = None,
    client_secret: Annotated[
        bool, Option(help="Prompt for the client secret, or read it from stdin.")
    ] = False,
    scope: Annotated[
        list[str] | None,
        Option(
            metavar="SCOPE", help="Request this scope instead of the suggested ones. Repeatable."
        ),
    ] = None,
    port: Annotated[
        int, Option(metavar="PORT", help="The port of the redirect URI. Defaults to a free one.")
    ] = 0,
    no_browser: Annotated[bool, Option(help="Print the URL instead of opening a browser.")] = False,
) -> None:
    """Sign in to a remote server with OAuth. The node stores and refreshes the tokens.

    If this machine has no browser, open the page elsewhere and paste the URL that you are
    redirected to.

    Example: akshi-node mcp login reader/books
    """
    import trio

    from akshi_mesh.cli.secret_input import ask_value
    from akshi_mesh.commands.mcp.login_callback import sign_in_by_browser
    from akshi_mesh.commands.mcp.oauth import LoginOptions

    if client_secret and not client_id:
        raise UsageError("--client-secret needs --client-id")
    if not 0 <= port <= 65_535:
        raise UsageError("--port expects a number from 1 to 65535")
    agent, name = _find(session, server)
    target = session.call(operations.begin_login, agent, name)
    secret = ask_value("the client") if client_secret else ""
    options = LoginOptions(client_id or "", secret, tuple(scope or ()))

    async def ask(**request: Any) -> operations.IssuerAnswer:
        call = partial(session.call, operations.ask_issuer, agent, name, **request)
        return await trio.to_thread.run_sync(call, abandon_on_cancel=True)

    client, tokens = trio.run(
        partial(sign_in_by_browser, target, options, ask, port=port, opens=not no_browser)
    )
    session.call(operations.finish_login, agent, name, client, tokens)
    session.answer(
        {"agent": agent, "server": name, "issuer": client.issuer, "renews": client.renews},
        text=f"{agent}/{name} is signed in at {client.issuer}",
    )
    if not client.renews and tokens.expires_in_s is not None:
        life = human.duration(tokens.expires_in_s)
        output.note(f"the issuer gave no refresh token: sign in again in {life}")


def _find(session: Session, text: str) -> tuple[str, str]:
    """Parse AGENT/SERVER. The server name alone is enough if only one agent has it."""
    agent, slash, name = text.partition("/")
    if slash:
        return agent, name
    found = [info.agent for info in session.call(operations.list_) if info.server == text]
    if len(found) != 1:
        raise UsageError(f"expected AGENT/SERVER, not {text[:80]!r}", hint="akshi-node mcp list")
    return found[0], text
