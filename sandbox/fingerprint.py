"""Serialize an agent's configuration, so that an approval can be bound to its hash."""

from collections.abc import Mapping
from dataclasses import Field, fields, is_dataclass
from typing import Any, Final

# Field metadata for a setting that never enters the hash, so that pending approvals survive an
# upgrade.
NOT_HASHED: Final = {"hashed": False}
# Field metadata for a setting that only enters the hash when it is set, so that pending approvals
# survive the upgrade that adds it.
HASHED_IF_SET: Final = {"hashed_if_set": True}


def fingerprint(spec: object) -> bytes:
    """Serialize a dataclass deterministically, with the names of its class and its fields.

    Renaming the class or a field therefore invalidates the approval requests that are pending.
    """
    return with_stable_paths(_canonical(spec)).encode()


def with_stable_paths(text: str) -> str:
    """Rewrite the paths of built-in agents in `text` to the form that they had before release 0.5.

    That release moved the files. Using the old paths for comparing and hashing prevents the upgrade
    from looking like a change to the agent.
    """
    return text.replace("/akshi_mesh/_packages/sandbox/", "/sandbox/")


def _is_hashed(member: Field[Any], value: object) -> bool:
    if member.metadata == HASHED_IF_SET:
        # Omitting newer fields at their defaults keeps older fingerprints valid.
        return value != member.default
    return member.metadata != NOT_HASHED


def _canonical(value: object) -> str:
    """Like `repr`, but sort sets and mappings. Changing the output voids pending approvals."""
    match value:
        case _ if is_dataclass(value) and not isinstance(value, type):
            settings = [
                f"{member.name}={_canonical(getattr(value, member.name))}"
                for member in fields(value)
                if _is_hashed(member, getattr(value, member.name))
            ]
            return f"{type(value).__name__}({','.join(settings)})"
        case Mapping():
            items = [f"{_canonical(key)}:{_canonical(item)}" for key, item in value.items()]
            return "{" + ",".join(sorted(items)) + "}"
        case frozenset():
            return "{" + ",".join(sorted(map(_canonical, value))) + "}"
        case tuple():
            return "(" + ",".join(map(_canonical, value)) + ")"
        case _:
            return repr(value)
