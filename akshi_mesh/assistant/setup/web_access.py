"""Give an agent the public web, and set up the research agent with its search service."""

from collections.abc import Sequence
from typing import Final

from akshi_mesh.config.builtin import add_builtin
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import add_labels, add_rights, drop_rights
from akshi_mesh.features.agents.operations import WebAccess
from akshi_mesh.features.agents.rights import refuse_inheritance
from akshi_mesh.features.secrets import operations as secrets_operations
from akshi_mesh.process.config_change import changing
from akshi_mesh.process.indexes import is_private_host
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT, FOLDER, RESEARCH
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import WEB
from sandbox.rules.search_service import BRAVE, BRAVE_KEY_HEADER, SearchService
from sandbox.rules.secrets import PLAIN

BRAVE_SECRET: Final = "brave-search"  # noqa: S105 - the name of a secret, not its value
_WEB_RIGHT: Final = f"{Capability.HTTP_FETCH}:{WEB}"
_NAMES: Final = (RESEARCH, "web-research")  # the second, if one of the owner's agents has the first


def researcher_of(spec: AgentSpec, agents: Sequence[AgentSpec]) -> AgentSpec | None:
    """Return the built-in research agent that `spec` may ask, if there is one."""
    allowed = spec.peers_allowed if Capability.A2A in spec.capabilities else ()
    researchers = (agent for agent in agents if agent.builtin == RESEARCH)
    return next((agent for agent in researchers if f"self/{agent.name}" in allowed), None)


def has_web(spec: AgentSpec) -> bool:
    return Capability.HTTP_FETCH in spec.capabilities and WEB in spec.endpoints


def web_access(node: EditedNode, name: str) -> WebAccess:
    """Return what the agent `name` may do on the web. Raises UnknownAgent."""
    spec = node.spec(name)
    researcher = researcher_of(spec, node.last_config().agents)
    if researcher is None or not researcher.search:
        return WebAccess(name, has_web(spec), "", "", "")
    needs_key = SearchService.parse(researcher.search).kind == BRAVE and not any(
        secret.name == BRAVE_SECRET and secret.state != "no value"
        for secret in node.call(secrets_operations.list_)
    )
    missing = BRAVE_SECRET if needs_key else ""
    return WebAccess(name, has_web(spec), researcher.search, researcher.name, missing)


def set_web(node: EditedNode, name: str, *, is_enabled: bool, search: str | None) -> WebAccess:
    """Turn an agent's web access on or off, and reload the node if it is running.

    `search` names the search service. None keeps the current one, and "" turns research off.

    Raises:
        UsageError: The agent cannot use the web, or `search` is invalid. Nothing was written.
    """
    spec = node.spec(name)
    if spec.url or spec.world or spec.builtin not in ("", ASSISTANT):
        why = "this only applies to the assistant and to agents with their own code"
        raise UsageError(f"could not change the web access of {name}: {why}")
    if search and not is_enabled:
        raise UsageError("a search service needs the web; omit one of the two options")
    with changing(node.path()) as edit:
        researcher = researcher_of(spec, edit.check().agents)
        if researcher is not None and (search == "" or not is_enabled):
            drop_rights(edit, name, [f"{Capability.A2A}:self/{researcher.name}"])
        if not is_enabled:
            drop_rights(edit, name, [_WEB_RIGHT] if has_web(spec) else [])
        else:
            add_labels(edit, name)
            add_rights(node, edit, name, [_WEB_RIGHT])
            edit.remove((*edit.agent(name), "grant_tools"))  # `false` would hide the web tools
        if search:
            research = researcher.name if researcher else _find_or_add_researcher(node, edit, spec)
            _set_search(edit, research, search)
            add_rights(node, edit, name, [f"{Capability.A2A}:self/{research}"])
    node.reload()
    return web_access(node, name)


def _find_or_add_researcher(node: EditedNode, edit: ConfigEdit, asker: AgentSpec) -> str:
    """Return the name of the node's research agent, adding the agent to `edit` if necessary."""
    agents = edit.check().agents
    for agent in agents:
        if agent.builtin == RESEARCH:
            return agent.name
    taken = {agent.name.lower() for agent in agents}
    name = next((name for name in _NAMES if name not in taken), None)
    if name is None:
        why = f"could not add the research agent: the names {' and '.join(_NAMES)} are taken"
        raise UsageError(why, hint=f"akshi-node agents add {RESEARCH} --name NAME")
    refuse_inheritance(node, name, FOLDER / RESEARCH)
    add_builtin(edit, RESEARCH, name=name, folders=())
    if asker.model:
        edit.set((*edit.agent(name), "model"), asker.model)
    return name


def _set_search(edit: ConfigEdit, name: str, search: str) -> None:
    """Make `search` the only service that the research agent `name` reaches besides the web."""
    try:
        service = SearchService.parse(search)
    except MalformedInput as malformed:
        raise UsageError(str(malformed)) from malformed
    agent = edit.agent(name)
    rule = service.rule(is_private=is_private_host(service.url.host))
    edit.set((*agent, "search"), str(service))
    edit.set((*agent, "endpoints", "allowed"), [str(WEB), str(rule)])
    edit.set((*agent, "labels", "public"), [service.url.origin])
    secrets = edit.get(("secrets",), [])
    for number, secret in reversed(list(enumerate(secrets))):
        if (secret.get("name"), secret.get("agent")) == (BRAVE_SECRET, name):
            # An empty `secrets = []` would make each later [[secrets]] an error.
            edit.remove(("secrets", number) if len(edit.get(("secrets",))) > 1 else ("secrets",))
    if service.kind == BRAVE:
        binding = {"name": BRAVE_SECRET, "endpoint": str(service.url), "agent": name}
        edit.append(("secrets",), binding | {"header": BRAVE_KEY_HEADER, "format": PLAIN})
