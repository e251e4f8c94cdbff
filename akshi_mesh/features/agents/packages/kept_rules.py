"""Keep the approval rules of a deployed agent when it is removed, for its next deployment.

Otherwise a deployer could shed the owner's rules by removing its agent and deploying it again. Only
what makes the node ask is kept. Whatever exempts a call or grants something ends with the agent.
"""

from collections.abc import Mapping
from typing import Any

from akshi_mesh.config.labels import has_labels
from identity.trust import Capability
from sandbox.rules.approvals import RULE_DEFAULT


def rules_to_keep(agent: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys of an [[agents]] table that make the node ask, without their exemptions.

    >>> rules_to_keep({"approval": {"mcp": {"allow": ["a"]}, "a2a": False, "decision": True}})
    {'approval': {'mcp': {'when': 'always'}}}
    >>> rules_to_keep({"labels": {"trusted": ["files:/notes"]}, "limits": {"fuel": 1}})
    {'labels': {}}
    >>> rules_to_keep({"capabilities": {"inference": True}})
    {'labels': {}}
    """
    written = agent.get("approval", {})
    rules = {name: _asking(written.get(name.value, False)) for name in Capability}
    approval: dict[str, Any] = {name.value: rule for name, rule in rules.items() if rule}
    if "timeout_secs" in written:
        approval["timeout_secs"] = written["timeout_secs"]
    kept: dict[str, Any] = {"approval": approval} if approval else {}
    if has_labels(agent):
        kept["labels"] = {}
    return kept


def _asking(rule: bool | Mapping[str, Any]) -> dict[str, Any]:
    """Return one capability's rule without exemptions, or {} if that is the default."""
    if isinstance(rule, bool):
        return {"when": "always"} if rule else {}
    kept = {"when": "always", **rule}
    kept.pop("allow", None)
    if kept["when"] == "never":
        kept["when"] = RULE_DEFAULT.when
    return {} if kept == {"when": RULE_DEFAULT.when} else kept
