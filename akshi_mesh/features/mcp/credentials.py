"""Look up the secrets that an MCP server's process or session would hold, to detect changes."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Self

from akshi_mesh.http.proxy import proxy_for
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import MalformedInput, PortRefused
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url


@dataclass(frozen=True, slots=True)
class Credentials:
    """The secrets that one server may use at one moment.

    Attributes:
        values: each usable value, by the secret's name and by where it is used.
        refusal: why one of the server's secrets cannot be used, or "".
    """

    values: dict[tuple[str, str], str] = field(repr=False)
    refusal: str = ""

    @classmethod
    def of(cls, agent: str, spec: McpServerSpec, secrets: SecretsPort | None) -> Self:
        """Look up the current values. This does not count as a use in the audit log."""
        values: dict[tuple[str, str], str] = {}
        refusal = ""
        for url, method in _places(spec):
            try:
                found = secrets.injections(agent, url, method, are_sent=False) if secrets else ()
            except PortRefused as refused:
                refusal = refused.why
                continue
            values |= {(secret.name, f"{method} {url}"): secret.value for secret in found}
            proxy = proxy_for(url) if spec.url else None
            if proxy and (login := proxy.stored_login()):  # a stream keeps its tunnel open
                values[login.name, "proxy"] = login.value
        return cls(values, refusal)

    def why_withdrawn(self, before: Credentials) -> str:
        """Return why a secret in `before` may no longer be used, or "" if all of them may."""
        for name, _ in before.values.keys() - self.values.keys():
            return self.refusal or f"secret {name!r} was removed or revoked"
        return ""

    def changed_since(self, before: Credentials) -> set[str]:
        """Return the names of the secrets that are new, or have another value than in `before`."""
        return {name for (name, _), _ in self.values.items() - before.values.items()}


def _places(spec: McpServerSpec) -> Iterator[tuple[Url, str]]:
    """Yield each URL and method for which the vault may have one of the server's secrets."""
    for variable, _ in spec.env_secrets:
        yield Url.parse(spec.secret_place(variable)), "GET"
    try:
        url = Url.parse(spec.url) if spec.url else None
    except MalformedInput:  # then nothing is sent there
        return
    if url is not None:
        yield url, "POST"  # messages
        yield url, "GET"  # the event stream
