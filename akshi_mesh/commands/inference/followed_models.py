"""`models add 'NODE/*'`, and the same offer in `join` and `agents add documents`."""

import shlex
from typing import TYPE_CHECKING, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.inference import operations
from akshi_mesh.features.inference.operations import FollowedModels, RouteInfo

if TYPE_CHECKING:
    from akshi_mesh.commands.inference.questions import NewRoute

NAMES_SHOWN: Final = 8


def add_followed(session: Session, new: NewRoute) -> bool:
    """Follow a peer's models, or accept the prices of one. Return False if `new` is neither."""
    node, _, model = new.provider.partition("/")
    has_settings = bool(new.model or new.url or new.key_env or new.settings)
    is_acceptance = new.replace and not (has_settings or new.name or new.default)
    if model == "*":
        if has_settings:
            raise UsageError(
                f"{node[:64]} sets the settings and prices of its models, so '{node[:64]}/*' only "
                "takes --name, --default and --replace"
            )
    elif not (is_acceptance and _is_only_followed(session, node, model)):
        return False
    accept = (model,) if new.replace else ()
    followed = session.call(
        operations.follow, node, name=new.name, default=new.default, accept=accept
    )
    _print_followed(session, followed)
    return True


def offer_models(session: Session) -> None:
    """Offer the models of the owner's other devices. A failure does not end the command."""
    try:
        sources = session.call(operations.sources)
        if not sources and not session.call(operations.routes):
            output.note("found no model on your other devices: they have none, or are offline")
            output.hint("to try again later: akshi-node models add 'NODE/*'")
        for source in sources:
            more = ", …" if len(source.models) > NAMES_SHOWN else ""
            question = (
                f"Use the models of {source.node} here ({', '.join(source.models[:NAMES_SHOWN])}"
                f"{more}), and those that it adds later? It can read the prompts that they get"
            )
            if click.confirm(question, default=True, err=True):
                _print_followed(session, _follow(session, source.node))
    except OperatorError as failure:
        output.note(f"continuing without other devices' models: {failure}")
        output.hint("akshi-node models add 'NODE/*'")


def _follow(session: Session, node: str) -> FollowedModels:
    followed = session.call(operations.follow, node)
    question = f"This device has no default model. Send its agents' prompts to {node} by default?"
    if followed.routes and not followed.has_default and click.confirm(question, err=True):
        return session.call(operations.follow, node, default=True)
    return followed


def _is_only_followed(session: Session, node: str, model: str) -> bool:
    """Return whether this node has the peer's model only because it follows that peer."""
    if not model or not session.home.is_held():
        return False
    routes = session.call(operations.routes)
    same = [route for route in routes if (route.node, route.model) == (node, model)]
    is_named = any(route.name == model for route in routes)
    return bool(same) and not is_named and all(route.follows for route in same)


def _print_followed(session: Session, followed: FollowedModels) -> None:
    node = followed.node
    lines = [f"following the models of {node}", *map(_line, followed.routes)]
    session.answer(followed, text=lines)
    for model, why in followed.left_out.items():
        output.note(f"{model} was left out: {why}")
    for route in followed.routes:
        if route.problem:
            output.note(f"{route.name}: {route.problem}")
    if not followed.routes:
        output.note(f"{node} shares no chat model with this node yet; they appear once it does")
        return
    output.note(f"{node} can read the prompts to these models, and writes their responses")
    if any(route.price_in for route in followed.routes):
        output.note("an agent needs a budget to use a paid model")
    if not followed.has_default:
        output.note("there is no default model, so agents only use these models by name")
        output.hint(f"akshi-node models add {shlex.quote(node + '/*')} --default")


def _line(route: RouteInfo) -> str:
    price = "free"
    if route.price_in:
        price = f"a million tokens cost {route.price_in} in, {route.price_out} out"
    return f"  {route.name}: {price}{' (default)' if route.is_default else ''}"
