"""Describe in plain language what a node on hold does not do."""

from typing import Final

from akshi_mesh.api.shapes import HoldInfo
from akshi_mesh.storage.hold import AccessKind

_EFFECTS: Final[dict[str, str]] = {
    AccessKind.PEERS: "It links with no peer, so journals do not sync.",
    AccessKind.MEMBERS: "It does not link with the members of a fleet.",
    AccessKind.TOKENS: "It refuses the tokens that its clients had.",
    AccessKind.SECRETS: "It uses no secret, such as an API key.",
    AccessKind.MONEY: "It makes no payment.",
    AccessKind.AGENTS: "Its agents do not use the network.",
}


def hold_effects(hold: HoldInfo) -> list[str]:
    """Return a sentence for each kind of access that is on hold, and one for the waiting tasks."""
    effects = [_EFFECTS[kind] for kind in AccessKind if kind in hold["kinds"]]
    if hold["agents"]:
        effects.append(f"Tasks of {', '.join(hold['agents'])} wait.")
    return effects
