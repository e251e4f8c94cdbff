"""Agent cards: what A2A clients read about an agent, signed with its key."""

import base64
import json
from collections.abc import Callable
from typing import Any, Final

VERSION: Final = "1.0"
MODES: Final = ["text/plain", "application/json", "*/*"]  # the node passes on any part
EXTENSIONS: Final = {  # docs/spec/a2a-binding.md
    "urn:akshi:a2a:event-ids:1": "events have ids; Last-Event-ID continues a stream behind one",
    "urn:akshi:a2a:idempotent-send:1": "the same message, sent again, is the same task",
}
RPC: Final = "JSONRPC"
REST: Final = "HTTP+JSON"
MESH: Final = "urn:akshi:a2a:mesh:1"  # docs/spec/a2a-binding.md


def agent_card(name: str, url: str, target: str, *, release: str) -> dict[str, Any]:
    """Return the unsigned card of the agent that answers at `url`, and in the mesh at `target`."""
    about = f"The agent {name} of an Akshi node"
    return {
        "name": name,
        "description": about,
        "version": release,
        "supportedInterfaces": [
            {"url": address, "protocolBinding": binding, "protocolVersion": VERSION}
            for address, binding in ((url, RPC), (url, REST), (target, MESH))
        ],
        "capabilities": {
            "streaming": True,
            "pushNotifications": True,
            "extensions": [{"uri": uri, "description": text} for uri, text in EXTENSIONS.items()],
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
        "skills": [{"id": "task", "name": name, "description": about, "tags": ["akshi"]}],
    }


def signed(card: dict[str, Any], *, key_id: str, sign: Callable[[bytes], bytes]) -> dict[str, Any]:
    """Return `card` with a signature (specification 8.4): a JWS with Ed25519.

    Args:
        card: without signatures, numbers and null; and without empty values, since verifiers
            disagree about which of these are signed.
        key_id: the DID of the key, and its fragment.
        sign: signs with that key.
    """
    protected = _base64url(_canonical({"alg": "EdDSA", "kid": key_id, "typ": "JOSE"}))
    signature = sign(protected + b"." + _base64url(_canonical(card)))
    line = {"protected": protected.decode(), "signature": _base64url(signature).decode()}
    return {**card, "signatures": [line]}


def _canonical(value: object) -> bytes:
    """Return `value` as RFC 8785 writes it; for texts, lists and objects, Python does the same."""
    return json.dumps(value, sort_keys=True, ensure_ascii=False, separators=(",", ":")).encode()


def _base64url(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
