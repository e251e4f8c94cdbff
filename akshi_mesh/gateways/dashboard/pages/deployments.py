"""The forms for deploying packages, undoing deployments, and authorizing deployers."""

from collections import Counter
from typing import Any, Final

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.deploy import operations
from akshi_mesh.gateways.dashboard.pages.packages import look, packages
from akshi_mesh.gateways.dashboard.view import Post, View

TARGETS_SHOWN: Final = 8  # per deployment; the rest are only counted
# Target states that need attention, most severe first, with their badge styles.
_ERROR_STATES: Final = {
    **dict.fromkeys(("failed", "refused", "stopped", "unable"), "bad"),
    **dict.fromkeys(("waiting", "absent"), "warn"),
}


async def deployments(view: View) -> list[dict[str, Any]]:
    """Return a row for each deployment on the Machines page, failing deployments first."""
    found = await view.call(operations.status)
    rows = []
    for deployment in found:
        failing = [
            target
            for state in _ERROR_STATES
            for target in deployment.targets
            if target.shown_state == state
        ]
        rows.append(
            {
                "deployment": deployment,
                "counts": Counter(
                    target.shown_state for target in deployment.targets
                ).most_common(),
                "failing": [
                    (_ERROR_STATES[each.shown_state], each) for each in failing[:TARGETS_SHOWN]
                ],
                "more": len(failing[TARGETS_SHOWN:]),
            }
        )
    return sorted(rows, key=lambda row: not row["failing"])


def _words(view: View, name: str) -> list[str]:
    return view.typed(name).replace(",", " ").split()


async def start(view: View) -> Response:
    begun = await view.call(operations.start, view.typed("upload"), to=_words(view, "to"))
    return view.go("/machines", flash=f"Deploying {begun.agent} {begun.version}.")


async def change(view: View) -> Response:
    agent = view.path["agent"]
    match view.path["to"]:
        case "rollback":
            await view.call(operations.rollback, agent)
            flash = f"Rolling back {agent} to each machine's previous version."
        case "remove":
            await view.call(operations.remove, agent)
            flash = f"{agent} is being removed from all machines. Its data stays there until"
            flash += f" their owners run: akshi-node agents remove {agent} --purge"
        case "forget":
            await view.call(operations.forget, agent)
            flash = f"This node no longer manages {agent}. It stays installed on each machine."
        case _:
            raise BadRequest("unknown action; expected rollback, remove or forget")
    return view.go("/machines", flash=flash)


async def allow(view: View) -> Response:
    given = await view.call(
        operations.allow,
        view.typed("who"),
        agents=_words(view, "agents"),
        caps=view.lines("caps"),
        budget=view.typed("daily") or None,
    )
    return view.go("/packages", flash=f"{given.who} may deploy {', '.join(given.agents)} here.")


async def deny(view: View) -> Response:
    who, _, tag = view.typed("who").partition(" --tag ")
    taken = await view.call(operations.deny, who, tag=tag or None)
    return view.go("/packages", flash=f"Deployments from {taken.who} need your approval again.")


ROUTES = (
    Post("/deployments", start, again=look, is_slow=True),
    Post("/deployments/{agent}/{to}", change, is_slow=True),
    Post("/deployers/allow", allow, again=packages),
    Post("/deployers/deny", deny, again=packages),
)
