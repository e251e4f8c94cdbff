"""`agents web`: let an agent read the public web, and research on it."""

import shlex
import sys
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import WebAccess


def web(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    search: Annotated[
        str | None,
        Option(metavar="SERVICE", help="The URL of a SearXNG instance, or brave for Brave Search."),
    ] = None,
    remove: Annotated[bool, Option("--remove", help="Take the web and research away.")] = False,
) -> None:
    """Let an agent read public web pages, and search the web.

    This turns on the agent's labels. After it has read private data, each page and each research
    question needs your approval.

    Example: akshi-node agents web assistant --search http://localhost:8888
    """
    session.require_home()
    if remove:
        access = session.call(operations.set_web, agent, enabled=False, search=search)
        session.answer(access, text=f"{agent} may not use the public web")
        return
    access = set_web_access(session, agent, search)
    text = f"{agent} may read public web pages"
    if access.search:
        text += f", and research with {access.search} through the agent {access.research_agent}"
    session.answer(access, text=text)
    output.note("its labels are on: after it reads private data, using the web needs your approval")
    if not access.search:
        output.hint(f"to let it search: akshi-node agents web {shlex.quote(agent)} --search brave")


def set_web_access(session: Session, agent: str, search: str | None) -> WebAccess:
    """Give an agent the web, and prompt for the search service's API key if it is missing."""
    access = session.call(operations.set_web, agent, search=search)
    if not access.missing_secret:
        return access
    if not sys.stdin.isatty():
        output.note("the search service needs an API key")
        output.hint(f"akshi-node secrets set {access.missing_secret}")
        return access
    from akshi_mesh.cli.secret_input import ask_value
    from akshi_mesh.features.secrets import operations as secrets

    session.call(secrets.set_, access.missing_secret, ask_value(access.missing_secret))
    return session.call(operations.web, agent)
