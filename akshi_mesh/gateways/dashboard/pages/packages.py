"""The pages for reviewing, installing, updating, rolling back and building packages."""

from collections.abc import Sequence
from contextlib import aclosing
from typing import Final

from starlette.responses import JSONResponse, Response

from akshi_mesh.api.errors import BadRequest, LabelsUndecided, WouldInherit
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import InstalledAgent, PackagePreview
from akshi_mesh.features.deploy import operations as deploy_operations
from akshi_mesh.gateways.dashboard.refusals import BLANKS, LABEL_CHOICES
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.process.uploads import UPLOAD_BYTES_MAX

PIECE_BYTES: Final = 1 << 20  # upload data buffered in memory


async def packages(view: View) -> Response:
    chosen = view.path.get("name") or view.typed("agent") or view.query.get("agent", "")
    return view.page(
        "packages.j2",
        chosen=chosen,
        bytes_max=UPLOAD_BYTES_MAX,
        deployers=await view.call(deploy_operations.rights),
    )


async def upload(view: View) -> Response:
    """Store the agent package in the request body, and respond with its upload ID.

    The size limit is enforced by `operations.upload`.
    """
    key = ""
    piece = bytearray()
    async with aclosing(view.body()) as chunks:
        async for chunk in chunks:
            piece += chunk
            if len(piece) >= PIECE_BYTES:
                key = await view.call(operations.upload, bytes(piece), more_of=key)
                piece.clear()
    if not piece and not key:
        raise BadRequest("this file is empty")
    return JSONResponse(await view.call(operations.upload, bytes(piece), more_of=key))


async def look(view: View) -> Response:
    """Show a package's signer, its requested permissions, and what installing it would change."""
    key = view.typed("upload")
    url = view.typed("url")
    if not key and not url:
        raise BadRequest("choose a package file, or enter its URL")
    key = key or await view.call(operations.download, url)
    return await _shown(view, key, is_own="own" in view.form)


async def look_at_own(view: View) -> Response:
    """Build a package from a local agent, and show it for review before deployment."""
    packed = await _packed(view)
    return await _shown(view, await view.call(operations.upload, packed.data), is_own=True)


async def _shown(view: View, key: str, *, is_own: bool) -> Response:
    preview = await view.call(operations.preview, key, agent=view.typed("agent") or None)
    return view.page(
        "package.j2",
        upload=key,
        is_own=is_own,
        package=preview,
        wanted=_wanted(preview.missing if preview.source else preview.wishes.rights),
        is_other_signer=_is_other_signer(preview),
        asks_labels=isinstance(view.problem, LabelsUndecided),
        would_inherit=isinstance(view.problem, WouldInherit),
    )


def _wanted(rights: Sequence[str]) -> list[tuple[str, tuple[str, str] | None]]:
    """Return the form rows for the permissions that an agent package requests, except `mcp`.

    Each row is (permission, input field). The field is a (label, example) pair if the user must
    enter a target, such as a host, and None otherwise.
    """
    return [(right, BLANKS.get(right)) for right in rights if right != "mcp"]


def _is_other_signer(preview: PackagePreview) -> bool:
    return bool(preview.source) and preview.old_signer != preview.signer


def _rights(view: View) -> list[str]:
    """Read the permissions that the user granted to an agent package from the submitted form."""
    typed = [f"{name}:{target}" for name in BLANKS for target in view.lines(name)]
    return [*view.form.getlist("allow"), *typed]


async def add(view: View) -> Response:
    added = await view.call(
        operations.add,
        view.typed("upload"),
        name=view.typed("name") or None,
        allow=_rights(view),
        budget=view.typed("budget") or None,
        settings="settings" in view.form,
        inherit="inherit" in view.form,
        labels=False if "no_labels" in view.form else None,
    )
    return _done(view, added, "was added")


async def update(view: View) -> Response:
    updated = await view.call(
        operations.update,
        view.typed("upload"),
        agent=view.typed("agent"),
        signer=view.typed("signer") or None,
        allow=_rights(view),
        deny=view.form.getlist("deny"),
        budget=view.typed("budget") or None,
        settings="settings" in view.form,
        replaces=view.typed("replaces"),
        labels=LABEL_CHOICES.get(view.typed("labels")),
    )
    return _done(view, updated, "now handles new tasks")


async def rollback(view: View) -> Response:
    return _done(view, await view.call(operations.rollback, view.path["name"]), "was restored")


def _done(view: View, agent: InstalledAgent, does: str) -> Response:
    flash = f"{f'{agent.name} {agent.version}'.strip()} {does}."
    if lacks := agent.lacks.in_words():
        flash += f" Requested but not granted: {', '.join(lacks)}."
    return view.go(f"/agents/{agent.name}", flash=f"{flash} {agent.note}".strip())


async def pack(view: View) -> Response:
    """Download an agent as a package signed by this node."""
    packed = await _packed(view)
    file = f"{packed.name}-{packed.version}.akshi"
    headers = {"content-disposition": f'attachment; filename="{file}"'}
    return Response(packed.data, headers=headers, media_type="application/octet-stream")


async def _packed(view: View) -> operations.PackedAgent:
    version = view.typed("version") or None
    return await view.call(operations.pack, view.path["name"], version=version)


ROUTES = (
    Get("/packages", packages),
    Post("/packages/upload", upload, is_slow=True),
    Post("/packages", look, again=packages, is_slow=True),
    Post("/packages/add", add, again=look, is_slow=True),
    Post("/packages/update", update, again=look, is_slow=True),
    Post("/packages/{name}/rollback", rollback, again=packages, is_slow=True),
    Post("/packages/{name}/deploy", look_at_own, again=packages, is_slow=True),
    Post("/packages/{name}/pack", pack, again=packages, is_slow=True),
)
