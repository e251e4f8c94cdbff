"""Serialize an agent's configuration, so that an approval can be bound to its hash."""

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from typing import Final

from sandbox.rules.defaults import HASHED_IF_SET

# Field metadata for a setting that never enters the hash, so that pending approvals survive an
# upgrade.
NOT_HASHED: Final = {"hashed": False}


def fingerprint(spec: object) -> bytes:
    """Serialize a dataclass deterministically, with the names of its class and its fields."""
    return with_stable_paths(_plain(spec)).encode()


def with_stable_paths(text: str) -> str:
    """Rewrite the paths of built-in agents in `text` to the form that they had before release 0.5.

    That release moved the files. Using the old paths for comparing and hashing prevents the upgrade
    from looking like a change to the agent.
    """
    return text.replace("/akshi_mesh/_packages/sandbox/", "/sandbox/")


def _plain(value: object) -> str:
    match value:
        case _ if is_dataclass(value) and not isinstance(value, type):
            names = (
                f"{member.name}={_plain(getattr(value, member.name))}"
                for member in fields(value)
                if member.metadata != NOT_HASHED
                # Omitting newer fields at their defaults keeps older fingerprints valid.
                if member.metadata != HASHED_IF_SET or getattr(value, member.name) != member.default
            )
            return f"{type(value).__name__}({','.join(names)})"
        case Mapping():
            return (
                "{" + ",".join(sorted(f"{_plain(k)}:{_plain(v)}" for k, v in value.items())) + "}"
            )
        case frozenset():
            return "{" + ",".join(sorted(map(_plain, value))) + "}"
        case tuple():
            return "(" + ",".join(map(_plain, value)) + ")"
        case _:
            return repr(value)
