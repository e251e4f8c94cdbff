"""`models add`: prompt for anything that the options leave open, then add the route."""

import getpass
import os
import select
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import Any, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.secret_input import ask_value
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.inference.followed_models import add_followed
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.inference import ollama, operations
from akshi_mesh.features.inference.operations import AddedRoute, ProposedRoute
from akshi_mesh.features.inference.providers import is_chat_model
from akshi_mesh.features.inference.routes import is_loopback
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import VALUE_BYTES_MIN

CHOICES_SHOWN: Final = 20
PIPE_WAIT_S: Final = 2.0  # how long to wait for an optional key on stdin
PRICES: Final = {"price_in": "input", "price_out": "output"}


@dataclass(frozen=True, slots=True)
class NewRoute:
    """The arguments of `models add`.

    Attributes:
        settings: the route keys set by options.
        key: an API key that the caller already has, or empty.
        suggested_model: the default answer if the user must choose a model that is listed.
        is_for_chat: whether to leave other kinds of models out of that choice.
    """

    provider: str
    model: str | None
    name: str | None
    url: str | None
    key_env: str | None = None
    no_key: bool = False
    default: bool = False
    replace: bool = False
    no_test: bool = False
    yes: bool = False
    settings: Mapping[str, Any] = field(default_factory=dict)
    key: str = field(default="", repr=False)
    suggested_model: str | None = None
    is_for_chat: bool = False


def add(session: Session, new: NewRoute) -> None:
    """Prompt for missing details and add the route. Nothing changes on failure."""
    if add_followed(session, new):
        return
    added = add_route(session, new)
    _print_added(session, added)
    if added.budget and _was_dialog(session, new, added) and (setup := session.assistant):
        with suppress(click.Abort):  # the model was added regardless
            setup.offer_budget(session)
    _note_budgets(session, added)


def _was_dialog(session: Session, new: NewRoute, added: AddedRoute) -> bool:
    """Return whether the user was asked for the prices or the key of the paid model `added`.

    A complete command line must end without a question, even in a terminal.
    """
    is_watched = sys.stdin.isatty() and sys.stdout.isatty() and not (session.as_json or new.yes)
    has_prices = bool(new.settings.keys() & PRICES.keys())
    has_key = bool(new.no_key or new.key_env) or added.route["provider"] == "ollama"
    return is_watched and "node" not in added.route and not (has_prices and has_key)


def add_route(session: Session, new: NewRoute) -> AddedRoute:
    """Prompt for missing details, then test and save the route."""

    def propose(model: str | None, **given: Any) -> ProposedRoute:
        given |= {"url": new.url, "name": new.name, "settings": dict(new.settings)}
        return session.call(operations.propose, new.provider, model=model, **given)

    proposed = propose(new.model)
    name = proposed.route["name"]
    if proposed.is_taken and not new.replace:
        raise UsageError(f"model {name} already exists; add --name OTHER, or --replace")
    how = {"default": new.default, "replace": new.replace, "test": not new.no_test}
    if "node" in proposed.route:
        if new.key_env:
            raise UsageError("a peer's model needs no API key; omit --key-env")
        return session.call(operations.add, proposed.route, None, **how)
    url = Url.parse(proposed.route["base_url"])
    _note_environment(session, new, url)
    key = new.key.strip() or read_key(
        new, name, is_needed=proposed.needs_key, may_ask=proposed.takes_key
    )
    plain = {}
    if key and len(key) < VALUE_BYTES_MIN and is_loopback(url) and not new.key_env:
        output.note("this key is too short to be kept secret, so it goes into runtime.toml")
        plain["plain_key"] = key
        key = None
    if not new.model:
        proposed = propose(_chosen_model(session, proposed.route | plain, key, new))
    if proposed.route["provider"] == "ollama" and not new.no_test:
        with output.progress(f"loading {proposed.route['model']}"):
            proposed = propose(proposed.route["model"], may_load=True)
    route = proposed.route | plain
    has_given_prices = bool(new.settings.keys() & PRICES.keys())
    if proposed.has_price and not has_given_prices:
        route = _priced(route, yes=new.yes)
    elif (key or plain or new.key_env) and not (has_given_prices or new.yes):
        route = _priced_if_gateway(route)
    if new.key_env:
        route["api_key"] = f"${{{new.key_env}}}"
    with output.progress(f"adding {route['model']}"):  # a local model has to load first
        added = session.call(operations.add, route, key, **how)
    if "keep_alive" in route:
        output.note(
            f"for quick answers, Ollama keeps {route['model']} and its prompt cache in memory for "
            f"{route['keep_alive']} after each message (keep_alive); `ollama ps` shows the size"
        )
    return added


def _note_environment(session: Session, new: NewRoute, url: Url) -> None:
    """Point out environment variables that the user may expect to apply to a model at `url`."""
    is_default_ollama = new.provider.lower() == "ollama" and new.url is None
    if is_default_ollama and (notice := ollama.unused_host(os.environ.get("OLLAMA_HOST", ""))):
        output.note(notice)
    if not is_loopback(url):
        with suppress(OperatorError):  # adding the route reports an invalid configuration
            from akshi_mesh.features.proxy.environment import unused_proxy

            if notice := unused_proxy(session.last_config()):
                output.note(notice)


def read_key(new: NewRoute, name: str, *, is_needed: bool, may_ask: bool = True) -> str | None:
    """Return the API key from the environment, the terminal or standard input; None without one."""
    if new.no_key:
        return None
    if new.key_env:
        key = os.environ.get(new.key_env, "")
        if not key and not new.no_test:
            raise UsageError(f"the environment variable {new.key_env[:64]} is not set")
    elif not sys.stdin.isatty():
        key = ask_value(name) if is_needed or _has_input() else ""
    elif may_ask:
        key = getpass.getpass(f"API key for {name}{'' if is_needed else ' (Enter for none)'}: ")
    else:
        key = ""
    if not (key := key.strip()):
        if is_needed and not (new.key_env or new.replace):
            why = f"{name} needs an API key: type it when asked, or pipe it into this command"
            raise UsageError(why, hint="or add --key-env VARIABLE, or --no-key")
        return None
    return key


def _has_input() -> bool:
    """Return False if stdin stays open without delivering data, as it does in many scripts."""
    with suppress(OSError, ValueError):
        return bool(select.select([sys.stdin], [], [], PIPE_WAIT_S)[0])
    return True


def _chosen_model(session: Session, table: dict[str, Any], key: str | None, new: NewRoute) -> str:
    """Return the provider's only model, or prompt the user to choose one."""
    offered = session.call(operations.offered, table, key)
    if len(offered) == 1:
        return offered[0]
    if new.is_for_chat:
        offered = list(filter(is_chat_model, offered)) or offered
    more = f", and {len(offered) - CHOICES_SHOWN} more" if len(offered) > CHOICES_SHOWN else ""
    listed = f"the provider offers {', '.join(offered[:CHOICES_SHOWN])}{more}"
    if not offered:
        listed = (
            f"{table['base_url']} did not respond, or lists no models; check that the server is "
            "running at this address"
        )
    if not sys.stdin.isatty():
        fix = "specify the model with --model"
        raise UsageError(f"{fix}; {listed}" if offered else f"{listed}, or {fix}")
    output.note(listed)
    default = new.suggested_model if new.suggested_model in offered else None
    if len(offered) == 1:
        default = offered[0]
    question = "Type the name of the assistant's model" if new.is_for_chat else "model"
    return str(click.prompt(question, default=default, err=True)).strip()


def _priced(route: dict[str, Any], *, yes: bool) -> dict[str, Any]:
    """Return the model settings `route` with the suggested or user-entered prices."""
    is_known = "price_in" in route
    if sys.stdin.isatty() and not (yes and is_known):
        return operations.with_prices(route, **_typed_prices(route))
    if not is_known:
        why = f"the price of {route.get('like', route['model'])} is not known, and budgets need it"
        is_passed_on = route["provider"] == "ollama" and route.get("local") is False
        raise UsageError(
            f"Ollama sends these prompts to another machine; {why}" if is_passed_on else why,
            hint="add --price-in 3.00USD --price-out 15.00USD (per million tokens; or 0.00USD)",
        )
    return route


def _priced_if_gateway(route: dict[str, Any]) -> dict[str, Any]:
    """Ask whether a server that seems free, but has a key, charges. If so, ask for its prices."""
    question = "This server has an API key. Does it pass prompts on to a provider that charges?"
    if not (sys.stdin.isatty() and click.confirm(question, err=True)):
        return route
    return operations.with_gateway_prices(route, **_typed_prices({}))


def _typed_prices(suggested: Mapping[str, Any]) -> dict[str, str]:
    question = "price per million tokens of {}".format
    return {
        key: click.prompt(question(what), default=suggested.get(key), err=True)
        for key, what in PRICES.items()
    }


def _print_added(session: Session, added: AddedRoute) -> None:
    route = added.route
    test = added.test
    place = f"on {route['node']}" if "node" in route else f"at {route['base_url']}"
    lines = [f"added {route['name']}: {route['model']} {place}"]
    if added.budget:
        lines.append(f"a million tokens cost {route['price_in']} in, {route['price_out']} out")
        lines += (
            f"for a prompt of over {tier['above_tokens']:,} tokens:"
            f" {tier['price_in']} in, {tier['price_out']} out"
            for tier in route.get("price_tiers", ())
        )
    if test is not None:
        lines.append(
            f"it responded in {test.seconds:g} s: {' '.join(test.text.split()) or 'a vector'}"
        )
    result = {**route, "file": added.file, "test": asdict(test) if test else None}
    session.answer(result, text=lines)
    for note in added.price_notes:
        output.note(f"{note}; the route keeps its prices until you change them")
    if "node" in route:
        output.note(f"{route['node']} can read the prompts to this model, and writes its responses")
    if route.get("vectors"):
        output.note(
            "`documents` agents will send all of their text to this model for semantic search"
        )
    if "api_key" in route and session.home.is_held():
        output.note(f"the node reads {route['api_key']} from the environment in which it started")


def _note_budgets(session: Session, added: AddedRoute) -> None:
    if added.budget and not added.askers:
        output.note(
            f"an agent needs a budget to use this model: `agents add` takes --budget {added.budget}"
        )
    for agent in session.last_config().agents if added.budget else ():
        if agent.name in added.askers and agent.spend is None:
            output.note(f"{agent.name} needs a budget to use this model")
            output.hint(f"akshi-node agents allow {agent.name} --budget {added.budget}")
