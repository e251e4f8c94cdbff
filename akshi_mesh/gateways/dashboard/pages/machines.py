"""The overview of all machines, with problems listed first."""

import re
from typing import Any, Final
from urllib.parse import urlencode

from starlette.responses import Response

from akshi_mesh.api.readiness import FAILING, UNABLE, describe_readiness
from akshi_mesh.api.shapes import PeerInfo
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.directory import operations
from akshi_mesh.gateways.dashboard.messages import path_of
from akshi_mesh.gateways.dashboard.pages.deployments import deployments
from akshi_mesh.gateways.dashboard.pages.peers import WITHHELD
from akshi_mesh.gateways.dashboard.view import Get, View

PAGE: Final = 50
AGENTS_SHOWN: Final = 8  # per machine
SWITCH_ON: Final = "Check that the machine is switched on and its node is running."


async def machines(view: View) -> Response:
    wanted = {name: view.query.get(name, "").strip() for name in ("tag", "text")}
    given = re.fullmatch(r"[0-9]{1,9}", view.query.get("from", ""))
    offset = int(given[0]) if given else 0
    found = await view.call(
        operations.machines, tag=wanted["tag"], text=wanted["text"], offset=offset, limit=PAGE
    )
    peers = {peer["did"]: peer for peer in view.node["peers"]}
    return view.page(
        "machines.j2",
        found=found,
        rows=[_row(machine, peers.get(machine.did)) for machine in found.machines],
        wanted=wanted,
        first=offset + 1,
        earlier=offset and urlencode({**wanted, "from": max(0, offset - PAGE)}),
        later=offset + PAGE < found.total and urlencode({**wanted, "from": offset + PAGE}),
        is_long=found.total > PAGE // 5 or any(wanted.values()),
        changed=await view.call(agents_operations.changed),
        deployments=await deployments(view),
        path_of=path_of,
        error_labels={state: describe_readiness(state) for state in (*UNABLE, FAILING)},
    )


def _row(machine: operations.Machine, peer: PeerInfo | None) -> dict[str, Any]:
    agents = sorted(machine.agents, key=lambda agent: not (agent.health and agent.health.is_wrong))
    why = machine.why
    hint = machine.hint
    if machine.state == "absent":  # the peer record reflects more connection attempts
        why = (peer and peer["why"]) or why
        hint = (peer and peer["hint"]) or hint or SWITCH_ON
    return {
        "machine": machine,
        "path": "/agents" if machine.state == "here" else peer and f"/peers/{machine.did}",
        "agents": agents[:AGENTS_SHOWN],
        "more": len(agents[AGENTS_SHOWN:]),
        "absence": WITHHELD.get(peer.get("cause", "") if peer else "", "offline"),
        "why": why,
        "hint": hint,
    }


ROUTES = (Get("/machines", machines),)
