"""`dashboard` and `dashboard pair|list|remove|close`, as people type and read them."""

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
from akshi_mesh.cli.hooks import command_hooks
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.features.dashboard import operations
from akshi_mesh.features.dashboard.operations import DashboardLink, PairedBrowser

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
    command_hooks().note_notifications(session)


def dashboard(
    session: Session,
    *,
    only_print: Annotated[
        bool, Option("--print", help="Print the link, and open no browser.")
    ] = False,
) -> None:
    """Open the pages of the running node in a browser, logged in.

    The link works once, for a minute. Do not give it to others.

    Example: akshi-node dashboard
    """
    link = session.call(operations.open_)
    if session.as_json:
        output.print_json(link)
        return
    if link.port != link.wanted_port:
        output.note(f"port {link.wanted_port} is taken, so the dashboard is at port {link.port}")
    connection = os.environ.get("SSH_CONNECTION", "").split()
    if not only_print and not connection and _has_browser() and _open(session, link.url):
        output.note("opened in your browser; if it does not show the dashboard, open this link:")
    output.print_lines(link.url)
    if not link.is_local and sys.stdout.isatty():
        output.print_qr_code(link.url)
    if connection and link.is_local:
        output.note("this node runs on another machine; before you open the link, type there:")
        output.hint(_forwarding(link, connection))


def pair(
    session: Session,
    name: Annotated[
        str | None, Argument("NAME", help="Name for the browser; by default phone.")
    ] = None,
    *,
    limited: Annotated[bool, Option(help="Let it use only chat and approvals.")] = False,
    url: Annotated[
        str | None,
        Option(metavar="URL", help="Address of your proxy; kept as public_url in runtime.toml."),
    ] = None,
) -> None:
    """Show a QR code that pairs your phone.

    The browser that opens it stays logged in until you remove it. The code works once, for a
    minute.

    Example: akshi-node dashboard pair --url https://node.example.net --limited
    """
    link = session.call(operations.pair, name, is_limited=limited, public_url=url)
    session.answer(link, text=link.url)
    if session.as_json:
        return
    if sys.stdout.isatty():
        output.print_qr_code(link.url)
    rights = "chat and answer approvals" if limited else "do all that you can do on the dashboard"
    output.note(f"open this on your phone within {link.seconds} s; that browser may then {rights}")


def _row(browser: PairedBrowser) -> Sequence[str]:
    return (
        browser.name,
        "chat and approvals" if browser.is_limited else "all pages",
        browser.url,
        f"used {output.when(browser.used_ms)}",
    )


def _has_browser() -> bool:
    return sys.platform == "darwin" or any(os.environ.get(name) for name in DISPLAYS)


def _forwarding(link: DashboardLink, connection: list[str]) -> str:
    """Return the command that makes the dashboard reachable on the machine of the person."""
    host = connection[2] if len(connection) == 4 else "HOST"
    return f"ssh -L {link.port}:127.0.0.1:{link.port} {getpass.getuser()}@{host}"


def _open(session: Session, url: str) -> bool:
    """Open a browser; return False if there is none.

    All users of a machine can read the arguments of a program. So the browser gets the path of a
    file that only this user can read, and the file leads to `url`.
    """
    path = session.home.run_path / "dashboard.html"
    path.unlink(missing_ok=True)
    path.touch(0o600, exist_ok=False)
    path.write_text(f'<meta http-equiv="refresh" content="0;url={escape(url)}">\n')
    try:
        return webbrowser.open(path.as_uri())
    except webbrowser.Error:
        return False
