"""`agents allow` and `agents deny` for a service that the node logs in to for the agent.

Each kind of service has a module with `allow(session, agent, text, options)` and
`deny(session, agent, text, *, write)`. This module chooses it, and checks the shared options.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from importlib import import_module
from typing import Final

from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError


@dataclass(frozen=True, slots=True)
class ServiceOptions:
    """The options of `agents allow` that describe a service. None or False if not given."""

    url: str | None = None
    url_env: str | None = None
    retry: bool = False
    ca_file: str | None = None
    region: str | None = None
    write: bool = False

    @property
    def given(self) -> list[str]:
        return [name for name, value in asdict(self).items() if value not in (None, False)]


@dataclass(frozen=True, slots=True)
class ServiceKind:
    """The module that implements the commands for a kind of service, and the options it takes."""

    module: str
    options: tuple[str, ...]


_KINDS: Final = {  # by the prefix of the permission
    "postgres": ServiceKind(f"{__package__}.postgres", ("url", "url_env", "retry", "ca_file")),
    "s3:": ServiceKind(f"{__package__}.s3", ("url", "region", "write")),
}


def names_service(texts: Sequence[str], *, has_other_changes: bool) -> bool:
    """Return whether the permissions `texts` name a service.

    Raises:
        UsageError: they do, but the command also changes something else.
    """
    if not any(text.startswith(tuple(_KINDS)) for text in texts):
        return False
    if len(texts) > 1 or has_other_changes:
        raise UsageError(
            "a database or bucket needs a command of its own; give the rest separately"
        )
    return True


def refuse_service_options(options: ServiceOptions) -> None:
    """Raise UsageError if a command that names no service has an option for one."""
    if unused := [name for name in options.given if name != "write"]:
        raise UsageError(f"{_flag(unused[0])} only applies to postgres:NAME or s3://BUCKET")


def allow_service(session: Session, agent: str, text: str, options: ServiceOptions) -> None:
    prefix, kind = _kind_of(text)
    if unused := [name for name in options.given if name not in kind.options]:
        raise UsageError(f"{_flag(unused[0])} does not apply to {prefix.rstrip(':/')}")
    session.require_home()
    import_module(kind.module).allow(session, agent, text, options)


def deny_service(session: Session, agent: str, text: str, *, write: bool) -> None:
    _, kind = _kind_of(text)
    import_module(kind.module).deny(session, agent, text, write=write)


def note_needed_rules(agent: str, rules: Sequence[str]) -> None:
    """Print the label rules without which `agent` cannot combine its private sources."""
    from akshi_mesh.commands.agents.grant_notes import note_warnings
    from akshi_mesh.features.agents.changes.grant_warnings import database_warnings

    note_warnings(database_warnings(agent, rules))


def _kind_of(text: str) -> tuple[str, ServiceKind]:
    return next((prefix, kind) for prefix, kind in _KINDS.items() if text.startswith(prefix))


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"
