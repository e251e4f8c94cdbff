"""The request context, route declarations and template environment for page handlers.

    async def tasks(view: View) -> Response:
        found = await view.call(task_operations.list_, limit=100)
        return view.page("tasks.j2", tasks=found)

    async def answer(view: View) -> Response:  # not called for a forged or repeated form
        await view.call(approvals_operations.answer, view.path["id"], ...)
        return view.go("/approvals", flash="Allowed once.")

    ROUTES = (Get("/tasks", tasks), Post("/approvals/{id}", answer))

A visible page polls its own URL and gets a 304 if nothing changed, so its HTML must not depend on
the current time. Use `ui.until`, `ui.ago` and `ui.at`, whose timestamps the script updates.
"""

import hashlib
import json
import re
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import jinja2
from markupsafe import Markup, escape
from starlette.datastructures import ImmutableMultiDict
from starlette.responses import Response

from akshi_mesh.api.errors import ControlError
from akshi_mesh.api.operation import Caller, Operation
from akshi_mesh.api.readiness import lacks_of
from akshi_mesh.api.server import Api
from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.features.peers.operations import PendingPeer
from akshi_mesh.features.records.operations import JournalSummary
from akshi_mesh.features.task.operations import UnreadPost
from akshi_mesh.gateways.dashboard.fault_codes import without_codes
from akshi_mesh.gateways.dashboard.hints import hint_parts, runnable
from akshi_mesh.gateways.dashboard.markdown import to_html
from akshi_mesh.gateways.dashboard.peer_rights import peer_rights
from akshi_mesh.gateways.dashboard.session import BrowserSession
from akshi_mesh.gateways.dashboard.task_status import describe_status
from akshi_mesh.gateways.dashboard.times import clock, due, iso, owner_zone, zone_name
from akshi_mesh.gateways.dashboard.withheld import hold_effects
from akshi_mesh.gateways.dashboard.wording import capability, infinitive, right, writer
from akshi_mesh.presentation.escape import escape_text, unhidden
from akshi_mesh.presentation.exact import mark_outer_newlines, revealed
from akshi_mesh.presentation.human import size
from akshi_mesh.presentation.prose import escape_prose

Fields = ImmutableMultiDict[str, str]
_OWN_PAGE: Final = re.compile(r"/(?:[a-z][\w/:%@~.?&=+-]{0,1000})?", re.ASCII)
NONCE_BYTES: Final = 12  # makes a page's forms single-use; see submissions.py
_FIRST_WORD: Final = re.compile(r"([a-z]+)(?:'[a-z]+)?[.,:;]?(?:\s|\Z)")
HERE: Final = Path(__file__).parent


@dataclass(frozen=True, slots=True)
class Get:
    """A GET route. In `path`, `{name}` matches one segment."""

    path: str
    page: PageFunction


@dataclass(frozen=True, slots=True)
class Post:
    """A POST route that handles a form."""

    path: str
    page: PageFunction
    again: PageFunction | None = None  # redisplays the form, with its input, after an error
    is_slow: bool = False  # the request may take minutes, as an installation does


@dataclass(frozen=True, slots=True)
class ShownPost:
    """An unread post, with the address of its agent and its text, which may be shortened."""

    info: UnreadPost
    target: str
    text: str


@dataclass(frozen=True, slots=True)
class View:
    """One request from a logged-in browser."""

    path: Mapping[str, str]  # the path parameters
    query: Fields
    form: Fields  # empty for a `Get`
    node: NodeStatus
    knocks: Sequence[PendingPeer]  # unknown nodes that tried to connect
    _: KW_ONLY
    body: Callable[[], AsyncGenerator[bytes]]  # streams an uploaded file
    here: str
    is_live: bool  # a background poll, which must not consume the flash message
    pages: frozenset[str]
    api: Api
    caller: Caller
    session: BrowserSession
    templates: jinja2.Environment
    unused: frozenset[str] = frozenset()  # pages that the menu leaves out
    url: str = "/"  # the path and query that a form returns to
    device_name: str = ""
    posts: Sequence[ShownPost] = ()
    problem: ControlError | None = None  # the error that rejected a form that is redisplayed

    def typed(self, name: str) -> str:
        """Return a form field with surrounding whitespace removed."""
        return self.form.get(name, "").replace("\r\n", "\n").strip()

    def lines(self, name: str) -> list[str]:
        """Return the non-empty lines of the form field `name`, with whitespace stripped."""
        return [line for raw in self.typed(name).split("\n") if (line := raw.strip())]

    def back(self, default: str) -> str:
        """Return the form's `back` path if it is a dashboard page, otherwise `default`."""
        found = self.form.get("back", "")
        return found if _OWN_PAGE.fullmatch(found) else default

    @property
    def names(self) -> dict[str, str]:
        """Display names by DID, for each peer and for this node, which is displayed as "you"."""
        names = {peer["did"]: peer["name"] or peer["did"] for peer in self.node["peers"]}
        return {**names, self.node["did"]: "you"}

    @property
    def past_names(self) -> dict[str, str]:
        """Like `names`, with labels for removed peers. A label cannot be used in an address."""
        return self.node.get("former_peers", {}) | self.names

    def address_of(self, target: str) -> str:
        """Replace the DID in `DID/AGENT` with the node's name, or with `self`."""
        did, _, agent = target.partition("/")
        return f"{'self' if did == self.node['did'] else self.names.get(did, did)}/{agent}"

    @property
    def agents_on_hold(self) -> Sequence[str]:
        """The agents whose tasks wait until the owner confirms the node's access."""
        hold = self.node.get("hold")
        return hold["agents"] if hold else ()

    @property
    def waiting(self) -> dict[str, int]:
        """The number of items that need the owner's attention, by page path."""
        offers = sum(len(peer["offers"]) for peer in self.node["peers"])
        removals = sum(bool(peer.get("removal")) for peer in self.node["peers"])
        counts = {
            "/": 1 if self.node.get("hold") else 0,
            "/approvals": self.node["approvals_waiting"],
            "/chat": self.node.get("unread_posts", 0),
            "/agents": sum(bool(agent["hint"] or lacks_of(agent)) for agent in self.node["agents"]),
            "/tasks": self.node["tasks_held"],
            "/devices": len(self.knocks) + offers + removals,
            "/journals": len(self.session.conflicted),
        }
        return {path: count if path in self.pages else 0 for path, count in counts.items()}

    def note_conflicts(self, journal: str, summary: JournalSummary) -> None:
        """Count `journal` among the `waiting` items while it has conflicts that can end here."""
        if summary["tally"] and summary["tally"]["conflicts"] and not summary["is_read_only"]:
            self.session.conflicted.add(journal)
        else:
            self.session.conflicted.discard(journal)

    async def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call a node operation as the owner and return its result.

        Raises:
            ControlError: The operation failed. The user is shown the message and hint.
        """
        return await self.api.call(self.caller, operation, *args, **kwargs)

    def page(self, template: str, *, status: int = 200, **data: Any) -> Response:
        """Render `template` with `data` and the variables common to all pages."""
        flash = ""
        csrf_token = self.session.csrf
        if not self.is_live:
            csrf_token += f".{secrets.token_hex(NONCE_BYTES)}"  # for polls, the script adds it
            flash = self.session.flash
            self.session.flash = ""
        # Browsers send line breaks as CRLF, and a page would display each CR as an escape.
        fields = [(name, text.replace("\r\n", "\n")) for name, text in self.form.multi_items()]
        html = self.templates.get_template(template).render(
            node=self.node,
            zone=owner_zone(self.node),
            waiting=self.waiting,
            here=self.here,
            url=self.url,
            device_name=self.device_name,
            posts=self.posts,
            pages=self.pages,
            unused={path for path in self.unused if not self._needs_entry(path)},
            csrf_token=csrf_token,
            paired=self.session.paired,
            flash=flash,
            is_answer=bool(self.form),
            **{"typed": Fields(fields), "problem": self.problem, **data},
        )
        status = self.problem.http_status if self.problem else status
        response = html_response(html, status=status)
        response.headers["x-akshi-page"] = "1"  # the script only applies marked responses
        return response

    def _needs_entry(self, path: str) -> bool:
        """Return whether the page `path` must stay in the menu even if it is otherwise unused.

        It stays if the user is on it or one of its subpages, or if it has items that need
        attention.
        """
        return f"{self.here}/".startswith(f"{path}/") or bool(self.waiting.get(path))

    def go(self, to: str, *, flash: str = "") -> Response:
        """Redirect to the path `to`, and display the message `flash` there."""
        assert to.startswith("/"), "redirects must stay within the dashboard"
        self.session.flash = flash
        return Response(status_code=303, headers={"location": to})


PageFunction = Callable[[View], Awaitable[Response]]


def html_response(html: str, *, status: int = 200) -> Response:
    """Wrap `html` in an HTTP response whose ETag is a hash of the content."""
    body = html.encode("utf-8", "replace")
    digest = hashlib.blake2b(body, digest_size=12).hexdigest()
    return Response(body, status, headers={"etag": f'"{digest}"'}, media_type="text/html")


def templates(cleaned: Callable[[str], str]) -> jinja2.Environment:
    """Build the template environment, which escapes all strings and redacts secrets with `cleaned`.

    Redaction comes first, because HTML escaping would disguise a secret that contains `&`.
    Invisible and bidirectional control characters are displayed as escapes. All templates are
    compiled here, which takes 0.1 s.
    """

    def shown(text: str) -> str:
        return unhidden(escape_text(cleaned(text), lines=True))

    def shown_as_prose(text: str) -> str:
        return unhidden(escape_prose(cleaned(text), lines=True))

    def shown_for_approval(text: str) -> Markup:
        return escape(mark_outer_newlines(revealed(cleaned(text), lines=True)))

    def finalize(value: object) -> object:
        return value if isinstance(value, Markup) or not isinstance(value, str) else shown(value)

    found = jinja2.Environment(
        loader=jinja2.FileSystemLoader(HERE / "templates"),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        finalize=finalize,
        auto_reload=False,
    )
    found.filters.update(clock=clock, due=due, iso=iso, zone_name=zone_name)
    found.filters.update(status=describe_status)
    found.filters.update(did=short_did, capital=_capital_unless_name, without_codes=without_codes)
    found.filters.update(right=right, capability=capability, writer=writer)
    found.filters.update(size=size, json=partial(json.dumps, ensure_ascii=False))
    found.filters["markdown"] = partial(to_html, shown=shown_as_prose)
    found.filters["prose"] = lambda text: escape(shown_as_prose(text))
    found.filters["revealed"] = shown_for_approval
    found.filters["infinitive"] = infinitive
    found.filters.update(hint_parts=hint_parts, rights=peer_rights, hold_effects=hold_effects)
    # Without the context, Jinja would evaluate it for a constant while it compiles the template.
    found.filters["runnable"] = jinja2.pass_context(lambda _, text: runnable(text))
    found.globals["static"] = static_url
    for name in found.list_templates():
        found.get_template(name)
    return found


def capital(text: str) -> str:
    """Capitalize `text` if it starts with an ordinary word, and not with a file name or an ID."""
    return text[:1].upper() + text[1:] if _FIRST_WORD.match(text) else text


@jinja2.pass_context
def _capital_unless_name(context: jinja2.runtime.Context, text: str) -> str:
    """Like `capital`, but also keep the name of an agent or a peer as it is."""
    node = context.get("node") or {"agents": [], "peers": []}
    word = _FIRST_WORD.match(text)
    is_name = word and any(named["name"] == word[1] for named in (*node["agents"], *node["peers"]))
    return text if is_name else capital(text)


def pasted_path(text: str) -> str:
    """Strip the quotation marks or `file://` prefix that file managers add to a copied path."""
    if len(text) > 1 and text[0] + text[-1] in ('""', "''", "“”"):
        text = text[1:-1]
    return unquote(text.removeprefix("file://")) if text.startswith("file:///") else text


def short_did(did: str) -> str:
    """Abbreviate a DID for display to the first 8 and last 4 characters of its key."""
    key = did.rpartition(":")[2]
    return key if len(key) < 16 else f"{key[:8]}…{key[-4:]}"


@cache
def static_file(name: str) -> bytes:
    return (HERE / "static" / name).read_bytes()


@cache
def static_url(name: str) -> str:
    """Return a static file's URL, which includes a content hash so that browsers can cache it."""
    return f"/static/{name}?{hashlib.blake2b(static_file(name), digest_size=6).hexdigest()}"
