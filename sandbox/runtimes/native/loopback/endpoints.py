"""Route each HTTP request from a native agent to a capability.

    api.openai.com, api.anthropic.com, akshi.internal/v1    inference
    akshi.internal/mcp/SERVER, or that server's `url`       mcp
    akshi.internal/mcp                                      the other capabilities, as MCP tools
    akshi.internal/a2a/NODE/AGENT                           a2a
    the agent's S3 server                                   http_fetch, signed by the node
    any other host                                          http_fetch

This module only translates. The gate authorizes each call under the current rules.
"""

import json
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import reduce
from typing import Final
from urllib.parse import unquote

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.reserved_urls import ASSISTANT
from sandbox.errors import ActFailed, Fault, FaultCode, MalformedInput, MissingRight
from sandbox.formats.a2a.card import CARD_PATHS
from sandbox.models.openai import written_models
from sandbox.models.traits import ModelTraits
from sandbox.rules.endpoint import Url
from sandbox.runtimes.native.in_jail.acp.akshi_mcp import url_hash
from sandbox.runtimes.native.loopback import s3
from sandbox.runtimes.native.loopback.calls import HostCalls
from sandbox.runtimes.native.loopback.dropped_headers import DroppedCredentials, without_tracing
from sandbox.runtimes.native.loopback.fetches import web
from sandbox.runtimes.native.loopback.json_responses import json_response, refusal
from sandbox.runtimes.native.loopback.last_prompt import LastPrompt
from sandbox.runtimes.native.loopback.models import ask_model
from sandbox.runtimes.native.loopback.peers import ask_peer, card_of
from sandbox.runtimes.native.loopback.postgres import urls as postgres_urls
from sandbox.runtimes.native.loopback.refused_downloads import RefusedDownloads
from sandbox.runtimes.native.loopback.server import BODY_BYTES_MAX, WebRequest, WebResponse
from sandbox.runtimes.native.loopback.tasks import HOST
from sandbox.runtimes.native.loopback.tools import (
    serve_tools,
    serve_tools_with_progress,
    tools_of_node,
    tools_of_server,
)

TOO_LARGE: Final = Fault(FaultCode.INVALID, f"the request exceeds {BODY_BYTES_MAX} bytes")
_NODE: Final = f"http://{HOST}"
# These environment variables give model access to clients that do not trust the node's CA.
MODEL_HOSTS: Final = {
    "api.openai.com": {"OPENAI_BASE_URL": f"{_NODE}/v1", "OPENAI_API_BASE": f"{_NODE}/v1"},
    "api.anthropic.com": {"ANTHROPIC_BASE_URL": _NODE},
}
_PORTS: Final = (80, 443)
_ONE_MODEL: Final = "/v1/models/"

FindTraits = Callable[[str, str], Awaitable[ModelTraits]]  # takes the agent name and model name


class Endpoints:
    """The HTTP endpoints that `agent` can reach. `routes` returns the node's model route names.

    Attributes:
        ports: the ports that the node listens on in the jail.
        environment: environment variables with the endpoints' URLs.
        databases: the names of its PostgreSQL databases.
    """

    def __init__(
        self,
        agent: AgentSpec,
        routes: Callable[[], Collection[str]],
        traits: FindTraits | None = None,
    ) -> None:
        self._agent = agent
        self._routes = routes
        self._traits = traits
        self._credentials = DroppedCredentials(agent.name)
        self._model_hosts = [
            host for host in MODEL_HOSTS if not any(r.covers_host(host) for r in agent.endpoints)
        ]
        urls = {}
        for server in agent.mcp_servers:
            with suppress(MalformedInput):  # a stdio server, or a URL that no request can match
                urls[server.name] = Url.parse(server.url or "")
        self._servers = {str(url).removesuffix("/"): name for name, url in urls.items()}
        listed = [rule.port for rule in agent.endpoints] + [url.port for url in urls.values()]
        listed += [grant.endpoint.port for grant in agent.s3]
        self._web_ports = {*_PORTS, *listed}
        self.databases = tuple(grant.name for grant in agent.postgres)
        self.has_postgres = bool(agent.postgres or agent.url_env)
        database_ports = {postgres_urls.PORT} if self.has_postgres else set()
        self.ports = tuple(sorted(self._web_ports | database_ports))
        self.environment = {"AKSHI_MCP_URL": f"{_NODE}/mcp", "AKSHI_A2A_URL": f"{_NODE}/a2a"}
        self.environment |= s3.environment(agent)
        self.environment |= postgres_urls.variables_of(agent)
        self._serve_tools = serve_tools
        if agent.protocol == "acp":
            self._serve_tools = serve_tools_with_progress
            hashes = {server.name: url_hash(server.url or "") for server in agent.mcp_servers}
            self.environment["AKSHI_MCP_SERVERS"] = json.dumps(hashes)
        for host in self._model_hosts:
            self.environment |= MODEL_HOSTS[host]

    def is_for_postgres(self, host: str, port: int) -> bool:
        """Return whether a connection to `host` and `port` speaks PostgreSQL's protocol."""
        is_named = port == postgres_urls.PORT and bool(postgres_urls.name_at(host))
        return self.has_postgres and (is_named or port not in self._web_ports)

    async def respond(
        self,
        request: WebRequest,
        calls: HostCalls,
        last: LastPrompt | None = None,
        downloads: RefusedDownloads | None = None,
        *,
        warn: Callable[[str], None] = lambda _text: None,
    ) -> WebResponse:
        """Handle a request from the agent, converting refusals to error responses.

        The outcome of a model request is recorded in `last`, and a refused download in `downloads`.
        `warn` writes to the agent's log.
        """
        try:
            if self._is_for_models(request):
                if request.read_more is not None:
                    return refusal(TOO_LARGE)
                return await self._models(request, calls, last or LastPrompt())
            if request.host == HOST:
                return await self._node(request, calls)
            # A coding agent's model writes its requests, including their method and body.
            if self._agent.workspace and request.url.startswith(ASSISTANT.decode()):
                why = "this URL belongs to the node, and is not available to a coding agent"
                return refusal(Fault(FaultCode.NOT_ALLOWED, why))
            if server := self._servers.get(request.url.removesuffix("/")):
                # Only web requests and prompts may be larger.
                if len(request.body) > BODY_BYTES_MAX:
                    return refusal(TOO_LARGE)
                return await self._serve_tools(request, tools_of_server(server, calls))
            request = s3.in_path_style(self._agent, request)
            if s3.is_s3_request(self._agent, request):
                return await s3.respond(request, calls, warn)
            self._credentials.report(request, warn)
            request = without_tracing(request)
            return await web(request, calls, is_index=self._is_index(request))
        except MalformedInput as malformed:
            return refusal(Fault(FaultCode.INVALID, malformed.why))
        except ActFailed as refused:
            if downloads is not None and request.host != HOST:
                downloads.record(request, refused.fault, is_index=self._is_index(request))
            return refusal(refused.fault)

    def _is_for_models(self, request: WebRequest) -> bool:
        if request.host == HOST:
            return unquote(request.path).split("/")[1:2] == ["v1"]
        return request.host in self._model_hosts

    def _is_index(self, request: WebRequest) -> bool:
        rules = [rule for rule in self._agent.endpoints if rule.is_index]
        with suppress(MalformedInput):  # the gate rejects and audits a malformed URL
            return any(rule.covers(Url.parse(request.url), request.method) for rule in rules)
        return False

    async def _node(self, request: WebRequest, calls: HostCalls) -> WebResponse:
        path = reduce(str.removesuffix, (*CARD_PATHS, "/"), request.path)
        match unquote(path).split("/")[1:]:
            case ["mcp"]:
                return await self._serve_tools(
                    request, tools_of_node(self._agent.capabilities, calls)
                )
            case ["mcp", server]:
                return await self._serve_tools(request, tools_of_server(server, calls))
            case ["a2a", node, agent] if request.method == "POST":
                return await ask_peer(request, calls, f"{node}/{agent}")
            case ["a2a", node, agent]:
                self._require(Capability.A2A)
                return json_response(card_of(f"{node}/{agent}", _NODE + path))
        raise MalformedInput(
            f"unknown path; {HOST} has /v1, /mcp, /mcp/SERVER, /a2a/NODE/AGENT, /task, /answer"
        )

    async def _models(self, request: WebRequest, calls: HostCalls, last: LastPrompt) -> WebResponse:
        if (request.method, request.path) == ("GET", "/v1/models"):
            self._require(Capability.INFERENCE)
            return json_response(written_models(list(self._routes())))
        if request.method == "GET" and request.path.startswith(_ONE_MODEL) and self._traits:
            self._require(Capability.INFERENCE)
            name = unquote(request.path.removeprefix(_ONE_MODEL))
            return json_response((await self._traits(self._agent.name, name)).written(name))
        return await ask_model(request, calls, self._routes(), last)

    def _require(self, capability: Capability) -> None:
        """Raise ActFailed unless the agent has `capability`.

        Use this for requests that make no host call, and so bypass the usual permission check.
        """
        if capability not in self._agent.capabilities:
            why = str(MissingRight(self._agent.name, capability))
            raise ActFailed(FaultCode.CAPABILITY_DENIED, why)
