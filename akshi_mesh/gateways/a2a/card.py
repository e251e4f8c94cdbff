"""Agent cards: what A2A clients read about an agent, signed with its key."""

import base64
import hashlib
import json
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from functools import lru_cache
from importlib import metadata
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from akshi_mesh.api.errors import ControlError
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import Api
from akshi_mesh.feature import has
from akshi_mesh.features.client import operations as clients
from identity.trust import CapRight
from sandbox.formats.a2a import v0_3
from sandbox.formats.a2a.profile import Profile, Skill
from sandbox.formats.a2a.protocol import REST, RPC, V0_3, V1_0, VERSION_HEADER, Json

if _HAS_DIRECTORY := has("directory", "operations"):
    from akshi_mesh.features.directory import operations as directory

FRESH_S: Final = 300
MODES: Final = ["text/plain", "application/json", "*/*"]  # the node passes on any part
EXTENSIONS: Final = {  # docs/spec/a2a-binding.md
    "urn:akshi:a2a:event-ids:1": "events have ids; Last-Event-ID continues a stream behind one",
    "urn:akshi:a2a:idempotent-send:1": "the same message, sent again, is the same task",
}
MESH: Final = "urn:akshi:a2a:mesh:1"  # docs/spec/a2a-binding.md


class Cards:
    """Answers the requests for the cards of the agents that clients may use.

    Args:
        api: knows the descriptions and skills.
        url: of this server.
        exposed: returns an agent such as ``bob/reader`` as ``did:key:…/reader``; None if no client
            may use it.
        key_id: the key that signs the cards, as readers find it.
        sign: signs with that key.
        encoded: returns JSON without secrets.
    """

    def __init__(
        self,
        api: Api,
        url: str,
        exposed: Callable[[str], str | None],
        *,
        key_id: str,
        sign: Callable[[bytes], bytes],
        encoded: Callable[[object], bytes],
    ) -> None:
        self._api = api
        self._url = url
        self._exposed = exposed
        self._key_id = key_id
        self._sign = sign
        self._encoded = encoded
        self._written = lru_cache(maxsize=256)(self._write)

    def response(self, name: str, request: Request) -> Response:
        """Return the answer to a request for the card of the agent `name`."""
        target = self._exposed(name)
        if target is None:
            return Response(status_code=404)

        async def respond() -> Response:
            is_new = request.headers.get(VERSION_HEADER, "").startswith("1.")
            body, headers = self._written(name, target, await self._profile(target), is_new)
            if headers["etag"] in request.headers.get("if-none-match", ""):
                return Response(status_code=304, headers=headers)
            return Response(body, headers=headers, media_type="application/json")

        return _LateResponse(respond)

    async def _profile(self, target: str) -> Profile:
        """Return what the agent says of itself; nothing if its node does not tell."""
        if not _HAS_DIRECTORY:
            return Profile()
        rights = frozenset({CapRight("a2a", target)})
        reader = Caller("card", frozenset({"directory:read"}), agents=rights)
        try:
            (listing,) = await self._api.call(reader, directory.agents, target.partition("/")[0])
        except ControlError:
            return Profile()
        return next((Profile(one.description, one.skills) for one in listing.agents), Profile())

    def _write(
        self, name: str, target: str, profile: Profile, is_new: bool
    ) -> tuple[bytes, dict[str, str]]:
        """Return a signed card and its headers. Unless `is_new`, clients of 0.3 can read it, too.

        Verifiers of 1.0 drop the fields of 0.3 and others keep them, so each gets a signature.
        """
        url = f"{self._url}/a2a/{name}"
        forms = [agent_card(name, url, target, profile, release=metadata.version("akshi-mesh"))]
        if not is_new:
            forms.insert(0, v0_3.with_old_fields(forms[0], url))
        signatures = [signature_of(form, key_id=self._key_id, sign=self._sign) for form in forms]
        body = self._encoded(forms[0] | {"signatures": signatures})
        return body, {
            "cache-control": f"public, max-age={FRESH_S}",
            "etag": f'"{hashlib.sha256(body).hexdigest()[:32]}"',
            "last-modified": formatdate(usegmt=True),
            "vary": VERSION_HEADER,
        }


async def described_agents(api: Api, caller: Caller) -> list[Json]:
    """Return the agents that `caller` may ask: the address of each, and its profile if known."""
    found: dict[str, Json] = {one: {"agent": one} for one in await api.call(caller, clients.agents)}
    for listing in await api.call(caller, directory.agents) if _HAS_DIRECTORY else ():
        for one in listing.agents:
            said = Profile(one.description, one.skills).as_json()
            found[one.address] = {"agent": one.address, **(said if any(said.values()) else {})}
    return list(found.values())


class _LateResponse(Response):
    """A response that is made when it is to be sent."""

    def __init__(self, make: Callable[[], Awaitable[Response]]) -> None:
        super().__init__()
        self._make = make

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = await self._make()
        response.raw_headers += [one for one in self.raw_headers if one[0] != b"content-length"]
        await response(scope, receive, send)


def agent_card(name: str, url: str, target: str, profile: Profile, *, release: str) -> Json:
    """Return the unsigned card of the agent that answers at `url`, and in the mesh at `target`."""
    about = profile.description or f"The agent {name} of an Akshi node"
    skills = [skill.as_json() for skill in profile.skills or (Skill(name[:128], about, "task"),)]
    interfaces = ((url, RPC, V1_0), (url, REST, V1_0), (url, RPC, V0_3))
    extensions: list[Json] = [{"uri": uri, "description": text} for uri, text in EXTENSIONS.items()]
    # Not an interface: Google's ADK refuses a card if one of these has another origin.
    in_mesh = {"description": "the address of the agent in the mesh", "params": {"url": target}}
    return {
        "name": name,
        "description": about,
        "version": release,
        "supportedInterfaces": [
            {"url": address, "protocolBinding": binding, "protocolVersion": version}
            for address, binding, version in interfaces
        ],
        "capabilities": {
            "streaming": True,
            "pushNotifications": True,
            "extensions": [*extensions, {"uri": MESH, **in_mesh}],
        },
        "securitySchemes": {
            "token": {
                "httpAuthSecurityScheme": {
                    "scheme": "Bearer",
                    "description": "the owner of the node gives it",
                }
            }
        },
        "securityRequirements": [{"schemes": {"token": {"list": ["a2a"]}}}],
        "defaultInputModes": MODES,
        "defaultOutputModes": MODES,
        "skills": [{"tags": ["akshi"]} | skill for skill in skills],
    }


def signature_of(card: Json, *, key_id: str, sign: Callable[[bytes], bytes]) -> Json:
    """Return the signature of `card` (specification 8.4): a JWS with Ed25519.

    Args:
        card: without signatures, numbers and null; and without empty values, since verifiers
            disagree about which of these are signed.
        key_id: the DID of the key, and its fragment.
        sign: signs with that key.
    """
    protected = _base64url(_canonical({"alg": "EdDSA", "kid": key_id, "typ": "JOSE"}))
    signature = sign(protected + b"." + _base64url(_canonical(card)))
    return {"protected": protected.decode(), "signature": _base64url(signature).decode()}


def _canonical(value: object) -> bytes:
    """Return `value` as RFC 8785 writes it; for texts, lists and objects, Python does the same."""
    return json.dumps(value, sort_keys=True, ensure_ascii=False, separators=(",", ":")).encode()


def _base64url(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
