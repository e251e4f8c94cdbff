"""Start a server once, in its jail, before the node knows anything of it."""

import os
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from akshi_mesh.config.model import Config
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.mcp.local import hidden_paths, trusted_paths
from akshi_mesh.features.mcp.operations import ServerTrial, TrialHeader
from akshi_mesh.features.mcp.pins import Pins
from akshi_mesh.features.mcp.service import McpService
from akshi_mesh.features.mcp.setup import ServerSetup
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import SCHEMA, AuditLog
from sandbox.agent_spec import AgentSpec, McpServerSpec
from sandbox.errors import ActFailed
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import (
    Injection,
    Redactor,
    Search,
    SecretBinding,
    Watch,
    check_value,
    chosen,
)
from sync.storage.database import MEMORY, Database

SHOWN_LINES_MAX = 15


class NotStarted(CommandFailed):
    """The server did not list its tools. The message ends with its own last words."""


@dataclass(frozen=True, slots=True)
class _GivenSecrets:
    """A `SecretsPort` with the values that will go into the vault if the server starts."""

    values: Mapping[SecretBinding, str] = field(repr=False)

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        return tuple(one.name for one in self.injections(agent, url, method))

    def injections(self, agent: str, url: Url, method: str) -> tuple[Injection, ...]:
        return tuple(
            Injection(binding.name, binding.header, binding.written(self.values[binding]))
            for binding in chosen(self.values, agent, url, method)
        )

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> str | None:
        del agent, texts, are_sent  # no agent says anything in a trial
        return None

    def are_known_to(self, url: Url) -> bool:
        return any(binding.endpoint.host == url.host for binding in self.values)

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        del agent, urls
        watches = [Watch.over(one.name, value.encode()) for one, value in self.values.items()]
        return Redactor(Search(watches))


def try_program(
    setup: ServerSetup,
    config: Config,
    agent: AgentSpec,
    name: str,
    secrets: Mapping[SecretBinding, str],
) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Return the definitions of a server's tools, and the reasons against those that are refused.

    Raises:
        NotStarted: with the reason.
    """
    own = replace(agent, mcp_servers=tuple(one for one in agent.mcp_servers if one.name == name))
    paths = hidden_paths(setup.home), trusted_paths(config.source or str(setup.home.config_path))
    found = setup.run(partial(_tried, own, secrets, *paths))
    if found.why:
        raise NotStarted(found.why)
    return found.tools, found.refused


async def try_url(agent: str, spec: McpServerSpec, headers: Sequence[TrialHeader]) -> ServerTrial:
    """Ask a remote server for its tools, with these headers and no secret of the vault.

    Raises:
        MalformedInput: a header is not valid.
    """
    place = (spec.url or "").partition("?")[0]
    secrets = {
        SecretBinding.parse(
            one.secret, place, agent=agent, header=one.header, format=one.format
        ): one.value
        for one in headers
    }
    for binding, value in secrets.items():
        check_value(binding.name, value)
    return await _tried(AgentSpec(agent, "trial.wasm", mcp_servers=(spec,)), secrets, (), ())


async def _tried(
    agent: AgentSpec,
    secrets: Mapping[SecretBinding, str],
    hidden: Sequence[str],
    trusted: Sequence[str],
) -> ServerTrial:
    """Start the only server of `agent`, with pins and an audit log that nobody keeps."""
    given = _GivenSecrets(secrets)
    with closing(Database.open(MEMORY, schemas=())) as database:
        database.create(SCHEMA)
        audit = AuditLog(database, draw=os.urandom, wall_ms=wall_ms)
        pins = Pins(database, audit, me="", wall_ms=wall_ms)
        service = McpService(
            [agent], pins, hidden=hidden, trusted=trusted, environ=os.environ, secrets=given
        )
        server = service.find(agent.name, agent.mcp_servers[0].name)
        why = ""
        async with trio.open_nursery() as nursery:
            await nursery.start(service.run)
            try:
                await service.look(server)
            except ActFailed as failed:
                why = failed.why
            tools = {tool.name: tool.text for tool in server.tools.values()}
            found = ServerTrial(tools, dict(server.refused))
            nursery.cancel_scope.cancel()
    if not why:
        return found
    said = [line for line in server.said if not line.startswith("    at ")]  # Node's stack
    lines = [why, *said[-SHOWN_LINES_MAX:]]
    return ServerTrial({}, {}, given.redactor(agent.name).text("\n".join(lines)))
