"""Ask for the budget that a built-in agent needs in order to call a paid model."""

from typing import TYPE_CHECKING, Final

from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.allow import asked_budget, offer_to_devices, prompt_for_budget
from akshi_mesh.features.agents import operations
from sandbox.builtin import ASSISTANT
from sandbox.rules.budget import Money

if TYPE_CHECKING:
    from akshi_mesh.features.inference.operations import RouteInfo

SUGGESTED_BUDGET: Final = "2.00"  # a day, in the model's currency


def model_of(session: Session, name: str | None = None) -> RouteInfo | None:
    """Look up the model `name`, or the default model if no name is given."""
    from akshi_mesh.features.inference import operations as inference

    for route in session.call(inference.routes):
        if route.name == name or (route.is_default and not name):
            return route
    return None


def ask_budget(route: RouteInfo | None, *, who: str = "the assistant") -> str | None:
    """Ask how much the agent `who` may spend a day on the model `route`.

    Return None if the model is free or missing, or if the user declines, as Enter does.
    """
    if route is None or route.price_in is None:
        return None
    currency = Money.parse_written(route.price_in).currency
    example = f"{SUGGESTED_BUDGET}{currency}"
    question = f"The model is paid. How much may {who} spend a day, such as {example}"
    return prompt_for_budget(question, currency)


def ask_new_agent_budget(session: Session, model: str | None = None, *, who: str) -> str | None:
    """Ask for the budget of the new agent `who`, if its `model` or any other model is paid."""
    route = model_of(session, model)
    if route is None or route.price_in is None:
        return asked_budget(session)  # only asks if another model is paid
    return ask_budget(route, who=who)


def offer_budget(session: Session) -> None:
    """Ask for a budget for each built-in assistant that cannot pay for its model."""
    for spec in session.last_config().agents:
        if spec.builtin != ASSISTANT or spec.spend is not None:
            continue
        if budget := ask_budget(model_of(session, spec.model)):
            session.call(operations.allow, spec.name, budget=budget)
            offer_to_devices(session, spec.name)
