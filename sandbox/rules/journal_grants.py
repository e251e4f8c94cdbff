"""Predict which calls need approval once a task has read a journal."""

from typing import TYPE_CHECKING

from identity.trust import Capability
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import Egress, Label, Reach, objection

if TYPE_CHECKING:
    from sandbox.agent_spec import AgentSpec


def rules_for_unattended(spec: AgentSpec, journal: str, *, is_shared: bool = True) -> list[str]:
    """Return an allow rule for each destination that needs approval after reading `journal`.

    This covers hosts, buckets, other journals and other nodes' agents. The node cannot know which
    methods the agent uses, so a host counts as allowed once any of its methods is.
    """
    if (rules := spec.labels) is None:
        return []
    label = rules.vouched(Label.of(f"journal:{journal}", is_outside=is_shared, is_private=True))
    exits = [
        Egress(Reach.CHANGES, scopes=(f"append {name}",))
        for name in spec.journals_writable
        if name != spec.name
    ]
    for rule in spec.endpoints if Capability.HTTP_FETCH in spec.capabilities else ():
        if "*" not in rule.host:
            origin = Url(rule.scheme, rule.host, rule.port).origin
            methods = sorted(rule.methods, key=lambda method: (method != "POST", method))
            reach = Reach.LOOKS if {*methods} <= {"GET", "HEAD"} else Reach.SENDS
            exits.append(Egress(reach, origin, tuple(f"{method} {origin}" for method in methods)))
    for grant in spec.s3:
        exits.append(Egress(Reach.LOOKS, grant.source, (f"GET {grant.source}",)))
        if grant.write:
            exits.append(Egress(Reach.SENDS, grant.source, (f"PUT {grant.source}",)))
    for address in spec.peers_allowed if Capability.A2A in spec.capabilities else ():
        if "*" not in address and not address.startswith("self/"):
            exits.append(Egress(Reach.SENDS, scopes=(f"send {address}",)))
    return sorted({exit.scopes[0] for exit in exits if objection(rules, label, exit)})
