"""Build and sign the agent cards that describe agents to A2A clients."""

import base64
import hashlib
import json
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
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
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.directory import operations as directory
from identity.trust import CapRight
from sandbox.formats.a2a import v0_3
from sandbox.formats.a2a.profile import Profile, Skill
from sandbox.formats.a2a.protocol import REST, RPC, V0_3, V1_0, VERSION_HEADER, Json

FRESH_S: Final = 300
MODES: Final = ["text/plain", "application/json", "*/*"]  # the node forwards parts of any type
EXTENSIONS: Final = {  # docs/spec/a2a-binding.md
    "urn:akshi:a2a:event-ids:1": (
        "events have ids; Last-Event-ID resumes a stream after the given event"
    ),
    "urn:akshi:a2a:idempotent-send:1": "resending a message returns the same task",
}
MESH: Final = "urn:akshi:a2a:mesh:1"  # docs/spec/a2a-binding.md
SCHEMAS: Final = "urn:akshi:a2a:schemas:1"


@dataclass(eq=False, repr=False)
class Cards:
    """Serves signed A2A Agent Cards for the agents that API clients may use."""

    api: Api
    url: str  # this server's base URL
    # Resolves `bob/reader` to `did:key:…/reader`, or to None if no client may use that agent.
    exposed: Callable[[str], str | None]
    _: KW_ONLY
    key_id: str  # the public identifier of the key that `sign` uses
    sign: Callable[[bytes], bytes]
    encoded: Callable[[object], bytes]  # encodes a value as JSON, with secrets redacted

    def __post_init__(self) -> None:
        self._written = lru_cache(maxsize=256)(self._write)

    def response(self, name: str, request: Request) -> Response:
        """Respond to an HTTP request for the A2A Agent Card that describes the agent `name`."""
        target = self.exposed(name)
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
        """Return an agent's description and skills, or an empty profile if they are unknown."""
        rights = frozenset({CapRight("a2a", target)})
        reader = Caller("card", frozenset({"directory:read"}), agents=rights)
        try:
            (listing,) = await self.api.call(reader, directory.agents, target.partition("/")[0])
        except ControlError:
            return Profile()
        return next(map(_profile_of, listing.agents), Profile())

    def _write(
        self, name: str, target: str, profile: Profile, is_new: bool
    ) -> tuple[bytes, dict[str, str]]:
        """Return the body and HTTP headers of a signed A2A Agent Card.

        If `is_new`, the card has only A2A 1.0 fields. Otherwise it also has the A2A 0.3 fields, and
        carries two signatures: one that covers them, and one for verifiers that drop them.
        """
        url = f"{self.url}/a2a/{name}"
        forms = [agent_card(name, url, target, profile, release=metadata.version("akshi-mesh"))]
        if not is_new:
            forms.insert(0, v0_3.with_old_fields(forms[0], url))
        signatures = [signature_of(form, key_id=self.key_id, sign=self.sign) for form in forms]
        body = self.encoded(forms[0] | {"signatures": signatures})
        return body, {
            "cache-control": f"public, max-age={FRESH_S}",
            "etag": f'"{hashlib.sha256(body).hexdigest()[:32]}"',
            "last-modified": formatdate(usegmt=True),
            "vary": VERSION_HEADER,
        }


async def described_agents(api: Api, caller: Caller) -> list[Json]:
    """Return the address and, if known, the profile of each agent that `caller` may use."""
    found: dict[str, Json] = {
        address: {"agent": address} for address in await api.call(caller, clients.agents)
    }
    for listing in await api.call(caller, directory.agents):
        for agent in listing.agents:
            profile = Profile(agent.description, agent.skills).as_json()
            found[agent.address] = {
                "agent": agent.address,
                **(profile if any(profile.values()) else {}),
                **_schemas_of(agent),
            }
    return list(found.values())


def _schemas_of(agent: directory.ListedAgent) -> Json:
    if agent.input_schema is None:
        return {}
    return {"input_schema": agent.input_schema, "output_schema": agent.output_schema}


def _profile_of(agent: directory.ListedAgent) -> Profile:
    return Profile(agent.description, agent.skills, json.dumps(_schemas_of(agent)))


class _LateResponse(Response):
    """A response that is built asynchronously, just before it is sent."""

    def __init__(self, make: Callable[[], Awaitable[Response]]) -> None:
        super().__init__()
        self._make = make

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        response = await self._make()
        response.raw_headers += [
            header for header in self.raw_headers if header[0] != b"content-length"
        ]
        await response(scope, receive, send)


def agent_card(name: str, url: str, target: str, profile: Profile, *, release: str) -> Json:
    """Return the unsigned card of the agent with HTTP endpoint `url` and mesh address `target`."""
    about = profile.description or f"The agent {name} of an Akshi node"
    skills = [skill.as_json() for skill in profile.skills or (Skill(name[:128], about, "task"),)]
    interfaces = ((url, RPC, V1_0), (url, REST, V1_0), (url, RPC, V0_3))
    extensions: list[Json] = [{"uri": uri, "description": text} for uri, text in EXTENSIONS.items()]
    if schemas := profile.parsed_schemas:
        # They are text, because a signed card cannot contain numbers or empty values.
        texts = {key: json.dumps(schema, ensure_ascii=False) for key, schema in schemas.items()}
        description = "JSON Schemas of the data parts that the agent takes and returns"
        extensions.append({"uri": SCHEMAS, "description": description, "params": texts})
    # The mesh address is an extension because Google's ADK rejects a card that has an interface on
    # a different origin.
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
                    "description": "a token issued by the node's owner",
                }
            }
        },
        "securityRequirements": [{"schemes": {"token": {"list": ["a2a"]}}}],
        "defaultInputModes": MODES,
        "defaultOutputModes": MODES,
        "skills": [{"tags": ["akshi"]} | skill for skill in skills],
    }


def signature_of(card: Json, *, key_id: str, sign: Callable[[bytes], bytes]) -> Json:
    """Sign `card` as an Ed25519 JWS (A2A specification, section 8.4).

    `card` must not contain signatures, numbers, nulls or empty values, because verifiers disagree
    about which empty values are signed. `key_id` is the key's DID, including its fragment.
    """
    protected = _base64url(_canonical({"alg": "EdDSA", "kid": key_id, "typ": "JOSE"}))
    signature = sign(protected + b"." + _base64url(_canonical(card)))
    return {"protected": protected.decode(), "signature": _base64url(signature).decode()}


def _canonical(value: object) -> bytes:
    """Encode strings, lists and objects as canonical JSON (RFC 8785). Numbers are not supported."""
    return json.dumps(value, sort_keys=True, ensure_ascii=False, separators=(",", ":")).encode()


def _base64url(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
