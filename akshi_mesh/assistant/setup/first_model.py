"""Offer a default model to a node that has none, for the first run of `chat`.

Enter accepts only a model whose prompts stay on this machine or on the owner's devices.
"""

import os
from collections.abc import Sequence
from typing import Final

import click
import trio

from akshi_mesh.assistant.setup import finding
from akshi_mesh.assistant.setup.finding import FoundModel
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.inference import questions
from akshi_mesh.commands.inference.followed_models import offer_models
from akshi_mesh.commands.own_devices import has_others
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.inference import ollama, operations
from akshi_mesh.features.inference.operations import RouteInfo
from akshi_mesh.features.inference.proposals import THINKING_TOKENS
from akshi_mesh.features.inference.providers import is_embedding_model
from akshi_mesh.features.inference.routes import is_loopback
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.escape import escape_text
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url

# Ollama's default can be 2,048 or 4,096 tokens, and the assistant's first prompt has about 1,600.
# A larger window needs more memory than an old laptop has.
CONTEXT_TOKENS_MIN: Final = 8_192
RECOMMENDED: Final = "qwen3:14b"
_SMALL_MODELS: Final = (
    "a small model, of 2 or 3 billion parameters, fails most everyday requests: it can set a "
    "simple reminder, but not reliably move one, change a note, recall a fact or research"
)


def offer_first_model(session: Session) -> None:
    """Make sure that the node has a default chat model. Raises UsageError if none was added."""
    if _default_chat_route(session) is None and has_others(session):
        offer_models(session)
    route = _default_chat_route(session)
    if route is not None and (route.node is None or _is_responding(session, route)):
        return
    models = _find_models()
    remaining = list(models)
    failed = []
    while remaining and (chosen := _choose(remaining)):
        if _is_accepted(chosen, is_picked=len(remaining) > 1):
            if _add(session, chosen):
                return
            failed.append(chosen)
        remaining.remove(chosen)
    if route is None and session.call(operations.routes):
        output.hint("to use a model from `models list`, set default_route in runtime.toml")
    _hint_sources(declined=[found for found in models if found not in failed])
    raise UsageError("the assistant needs a language model", hint="then continue: akshi-node chat")


def _find_models() -> list[FoundModel]:
    """Return the models on offer, and tell the user if the local ones are missing or small."""
    with_keys = finding.find_keys(os.environ)
    on_servers = trio.run(finding.find_servers, _ollama_url(), os.environ)
    # Local models come first, because Enter picks the first model if it is local.
    models = sorted(on_servers.models + with_keys.models, key=lambda found: bool(found.remote_host))
    if all(found.remote_host for found in models):
        for note in on_servers.notes + with_keys.notes:
            output.note(note)
    if any(found.is_small for found in models):
        output.note(_SMALL_MODELS)
        output.hint(f"for daily use, choose a larger one, such as: ollama pull {RECOMMENDED}")
    return models


def _hint_sources(declined: Sequence[FoundModel]) -> None:
    """Say how to get a model."""
    unused_keys = [found.key_variable for found in declined if found.key_variable]
    if unused_keys:
        names = " or ".join(unused_keys)
        output.hint(f"to use the key in {names}, choose it and answer y: Enter declines it")
    else:
        output.hint("with an API key: akshi-node models add PROVIDER")
    output.hint(f"for a local model (about 9 GB), install Ollama, then: ollama pull {RECOMMENDED}")
    if not unused_keys:
        output.note(_SMALL_MODELS)


def _default_chat_route(session: Session) -> RouteInfo | None:
    defaults = (route for route in session.call(operations.routes) if route.is_default)
    return next((route for route in defaults if not is_embedding_model(route.model)), None)


def _is_responding(session: Session, route: RouteInfo) -> bool:
    """Test a peer's model, since a peer also lists the models that this node has no budget for."""
    with output.progress(f"testing {route.name}"):
        (test,) = session.call(operations.check, route.name)
    if not test.ok:
        diagnostics.error(test.why)
    return test.ok


def _ollama_url() -> str | None:
    """Return Ollama's address, or None if it is invalid, or is remote and the user declines it."""
    try:
        url = ollama.host_url(os.environ.get("OLLAMA_HOST", ""))
        is_local = is_loopback(Url.parse(url))
    except ValueError, MalformedInput:
        output.note("Ollama was left out: OLLAMA_HOST is not a valid address")
        return None
    question = f"Use the Ollama at {url} (OLLAMA_HOST)? That machine can read your conversations"
    return url if is_local or click.confirm(escape_text(question), err=True) else None


def _describe(found: FoundModel) -> str:
    if found.key_variable:
        return f"{found.provider}, with the key in {found.key_variable}"
    server = "Ollama" if found.provider == "ollama" else found.provider
    if found.remote_host:
        return f"{found.model} in {server}, a cloud model"
    return f"{found.model} in {server}" + (", a small model" if found.is_small else "")


def _choose(models: Sequence[FoundModel]) -> FoundModel | None:
    """Let the user pick one of `models`, or None. A single model is returned without asking."""
    if len(models) == 1:
        return models[0]
    rows = [(str(number), _describe(found)) for number, found in enumerate(models, start=1)]
    output.print_table([*rows, ("0", "none of these")], indent="  ")
    default = 0 if models[0].remote_host else 1
    numbers = click.IntRange(0, len(models))
    number: int = click.prompt("Which model", default=default, type=numbers, err=True)
    return models[number - 1] if number else None


def _is_accepted(found: FoundModel, *, is_picked: bool) -> bool:
    """Ask for consent, unless the model is local and the user has just picked it from a list."""
    question = f"Use {_describe(found)}?"
    if found.remote_host:
        if found.key_variable:
            question += " The key is copied into this node's vault."
        question += f" Your conversations and notes go to {found.remote_host}"
        return click.confirm(escape_text(question), err=True)
    return is_picked or click.confirm(escape_text(question), default=True, err=True)


def _add(session: Session, found: FoundModel) -> bool:
    """Test and add a model as `models add` does. Report a failure, and return False."""
    taken = {route.name for route in session.call(operations.routes)}
    new = questions.NewRoute(
        found.provider,
        found.model,
        name=f"{found.provider}-chat" if found.provider in taken else None,
        url=found.url,
        no_key=found.key_variable is None,
        default=True,
        yes=True,
        settings=_settings(found),
        # Stored in the vault, because the node may next start without this shell's variables.
        key=os.environ[found.key_variable] if found.key_variable else "",
        suggested_model=finding.SUGGESTED.get(found.provider),
        is_for_chat=True,
    )
    try:
        added = questions.add_route(session, new)
    except OperatorError as failure:
        diagnostics.error(str(failure))
        return False
    if added.budget:
        route = added.route
        output.note(f"a million tokens cost {route['price_in']} in, {route['price_out']} out")
    if found.is_thinking:
        output.note(f"{found.model} thinks before it answers, which can take minutes without a GPU")
        output.hint('to turn that off, set reasoning_effort = "none" for its route in runtime.toml')
    return True


def _settings(found: FoundModel) -> dict[str, int]:
    """Return route settings that raise an Ollama model's context window, and never lower it."""
    if found.provider != "ollama" or found.remote_host:
        return {}
    assert found.model is not None, "Ollama lists its models by name"
    with output.progress(f"loading {found.model}"):
        loaded = trio.run(ollama.load, found.url, found.model)
    window = max(found.context_tokens or 0, loaded.context_tokens, CONTEXT_TOKENS_MIN)
    if found.is_thinking:  # its thoughts count against both limits
        return {"num_ctx": max(window, THINKING_TOKENS), "max_tokens": THINKING_TOKENS}
    return {"num_ctx": window}
