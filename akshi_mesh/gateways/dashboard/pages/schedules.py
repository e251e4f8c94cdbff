"""The list of reminders and schedules."""

from starlette.responses import Response

from akshi_mesh.features.schedule import operations
from akshi_mesh.gateways.dashboard.messages import path_of
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.gateways.dashboard.wording import reason
from sandbox.formats.schedule_words import describe_rule

SHOWN_MAX = 200


async def schedules(view: View) -> Response:
    found = await view.call(operations.list_, limit=SHOWN_MAX + 1)
    return view.page(
        "schedules.j2",
        schedules=found[:SHOWN_MAX],
        has_more=len(found) > SHOWN_MAX,
        path_of=path_of,
        reason_of=reason,
        rule_of=_rule_of,
        fingerprint=operations.fingerprint,
        stopped={agent["name"] for agent in view.node["agents"] if agent["state"] == "stopped"},
    )


def _rule_of(schedule: operations.ScheduleInfo) -> str:
    """Describe a schedule's rule. Its zone is left out if the next time follows, which names it."""
    rule = describe_rule(schedule.rule)
    return rule.removesuffix(f" ({schedule.timezone})") if schedule.next_ms else rule


async def remove(view: View) -> Response:
    name = view.typed("id")
    await view.call(operations.remove_shown, name, view.typed("shown"))
    return view.go("/schedules", flash=f"Removed {name}.")


ROUTES = (
    Get("/schedules", schedules),
    Post("/schedules/remove", remove, again=schedules, is_slow=True),
)
