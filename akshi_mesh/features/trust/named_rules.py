"""Find the settings that refer to a peer by name, and so apply to any key with that name."""

import shlex
from typing import Protocol, runtime_checkable

from akshi_mesh.config.model import Config
from akshi_mesh.features.trust.operations import NamedRule


@runtime_checkable
class _Routes(Protocol):
    """The section [router], which belongs to another feature."""

    def routes_to(self, peer: str) -> list[str]: ...


def rules_naming(config: Config, name: str) -> list[NamedRule]:
    rules = [
        NamedRule(
            f"agent {agent.name} may send tasks to {address}",
            f"akshi-node agents deny {agent.name} {shlex.quote(f'a2a:{address}')}",
        )
        for agent in config.agents
        for address in agent.peers_allowed
        if address.partition("/")[0] == name
    ]
    rules += [
        NamedRule(
            f"the model {route} sends its prompts to {name}",
            f"akshi-node models remove {route}",
        )
        for section in config.sections.values()
        if isinstance(section, _Routes)
        for route in section.routes_to(name)
    ]
    return rules
