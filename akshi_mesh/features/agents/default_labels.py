"""Decide when a deployed agent gets labels, and when a grant needs the owner's choice about them.

Any other agent with `inference` has labels by default (`config/labels.py`). A deployed agent often
runs where nobody answers approval requests. It gets them only once it also has something private to
leak.
"""

from collections.abc import Collection

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.labels import has_labels
from akshi_mesh.features.agents.rights import NodeAccess, left_behind
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec


def is_undecided(edit: ConfigEdit, name: str) -> bool:
    """Return whether an agent could have labels, but has neither them nor `labels = false`."""
    table = edit.get(edit.agent(name))
    return not ("labels" in table or "url" in table or has_labels(table))


def are_labels_due(spec: AgentSpec, secret_hosts: Collection[str]) -> bool:
    """Return whether `spec` is a deployed agent that gets labels now, unless its owner declined.

    `secret_hosts` are the hosts that are sent a secret, whose responses are therefore private.
    """
    if not spec.deployed or spec.labels or Capability.INFERENCE not in spec.capabilities:
        return False
    if spec.reaches_private_data:
        return True
    return Capability.HTTP_FETCH in spec.capabilities and any(
        rule.is_private or any(map(rule.covers_host, secret_hosts)) for rule in spec.endpoints
    )


def unlabeled_data(node: NodeAccess, name: str) -> str:
    """Name the stores of an agent that labels would treat as untrusted and private, or return "".

    Most tasks of such an agent would suddenly need approval, so its owner has to choose.
    """
    return " and ".join(kind for kind in left_behind(node, name) if kind in ("database", "journal"))
