"""Find the settings that refer to a peer by name, and so apply to any key with that name."""

import shlex

from akshi_mesh.config.model import Config
from akshi_mesh.features.trust.operations import NamedRule


def rules_naming(config: Config, name: str) -> list[NamedRule]:
    from akshi_mesh.features.inference.config import RouterConfig  # few commands need it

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
            f"the model {route.name} sends its prompts to {name}",
            f"akshi-node models remove {route.name}",
        )
        for route in config.section(RouterConfig).routes
        if route.node == name
    ]
    return rules
