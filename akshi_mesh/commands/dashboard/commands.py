"""The `dashboard` and `dashboard pair|list|remove|close` commands."""

import getpass
import os
import sys
import webbrowser
from collections.abc import Sequence
from html import escape
from typing import Annotated

import click

from akshi_mesh.api.shapes import Done
from akshi_mesh.cli import output
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.commands.notify.notes import note_webhook
from akshi_mesh.features.dashboard import operations
from akshi_mesh.features.dashboard.operations import DashboardLink, PairedBrowser
from akshi_mesh.presentation import human

DISPLAYS = ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER")


def register(app: click.Group) -> None:
    command(app, None)(dashboard)
    command(app, "pair")(pair)
    empty = "no browser is paired; pair one: akshi-node dashboard pair"
    operation_command(app, operations.list_, output.table_of(_row, empty=empty))
    derived_command(app, operations.remove, _show_removed)
    operation_command(app, operations.close, lambda done: output.print_lines(done["note"]))


def _show_removed(session: Session, done: Done, _: Given) -> None:
    session.answer(done, text=done["note"])
    note_webhook(session)


def dashboard(
    session: Session,
    *,
    only_print: Annotated[
        bool, Option("--print", help="Print the login link instead of opening a browser.")
    ] = False,
) -> None:
    """Open the running node's dashboard in a browser and log in.

    The login link works once and expires after a minute. Do not share it.

    Example: akshi-node dashboard
    """
    link = session.call(operations.open_)
    if session.as_json:
        output.print_json(link)
        return
    if link.port != link.wanted_port:
        output.note(f"port {link.wanted_port} is in use, so the dashboard is on port {link.port}")
    connection = os.environ.get("SSH_CONNECTION", "").split()
    if not only_print and not connection and _has_browser() and _open(session, link.url):
        output.note("opened in your browser; if it does not show the dashboard, open this link:")
    output.print_lines(link.url)
    if not link.is_local and sys.stdout.isatty():
        output.print_qr_code(link.url)
    if connection and link.is_local:
        output.note(
            "this is an SSH session; before opening the link, run this on your local machine:"
        )
        output.hint(_forwarding(link, connection))


def pair(
    session: Session,
    name: Annotated[
        str | None, Argument("NAME", help="Name for the browser (default: phone).")
    ] = None,
    *,
    limited: Annotated[bool, Option(help="Restrict the browser to chat and approvals.")] = False,
    url: Annotated[
        str | None,
        Option(
            metavar="URL", help="URL of your reverse proxy; saved as public_url in runtime.toml."
        ),
    ] = None,
) -> None:
    """Show a QR code that pairs your phone.

    The browser that opens it stays logged in until you remove it. The code works once and expires
    after a minute.

    Example: akshi-node dashboard pair --url https://node.example.net --limited
    """
    link = session.call(operations.pair, name, is_limited=limited, public_url=url)
    session.answer(link, text=link.url)
    if session.as_json:
        return
    if sys.stdout.isatty():
        output.print_qr_code(link.url)
    rights = "chat and answer approvals" if limited else "use the entire dashboard"
    output.note(f"open this on your phone within {link.seconds} s; that browser may then {rights}")


def _row(browser: PairedBrowser) -> Sequence[str]:
    return (
        browser.name,
        "chat and approvals" if browser.is_limited else "all pages",
        browser.url,
        f"used {human.when(browser.used_ms)}",
    )


def _has_browser() -> bool:
    return sys.platform == "darwin" or any(os.environ.get(name) for name in DISPLAYS)


def _forwarding(link: DashboardLink, connection: list[str]) -> str:
    """Return the SSH command that forwards the dashboard's port to the user's machine."""
    host = connection[2] if len(connection) == 4 else "HOST"
    return f"ssh -L {link.port}:127.0.0.1:{link.port} {getpass.getuser()}@{host}"


def _open(session: Session, url: str) -> bool:
    """Open `url` in a browser. Return False if no browser is available.

    Every local user can read a process's arguments, and the URL contains a login token. So the
    browser is given a private file that redirects to `url`.
    """
    path = session.home.run_path / "dashboard.html"
    path.unlink(missing_ok=True)
    path.touch(0o600, exist_ok=False)
    path.write_text(f'<meta http-equiv="refresh" content="0;url={escape(url)}">\n')
    try:
        return webbrowser.open(path.as_uri())
    except webbrowser.Error:
        return False
