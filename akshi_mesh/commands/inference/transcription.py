"""`models add --transcription`: complete the route's settings, ask for its key, and add it."""

from dataclasses import asdict
from typing import Any, Final, NamedTuple

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.inference.questions import NewRoute, read_key
from akshi_mesh.errors import UsageError
from akshi_mesh.features.inference import operations
from akshi_mesh.features.inference.config import TRANSCRIPTION, TRANSCRIPTION_PATH, RouterConfig
from akshi_mesh.features.inference.operations import RouteTest, written_price
from akshi_mesh.features.inference.proposals import typed_url
from akshi_mesh.features.inference.routes import is_loopback
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url


class _HostedService(NamedTuple):
    base_url: str
    model: str
    price_per_minute: str


_HOSTED: Final = {
    "openai": _HostedService("https://api.openai.com/v1", "gpt-transcribe", "0.0045USD"),
    "groq": _HostedService(
        "https://api.groq.com/openai/v1", "whisper-large-v3-turbo", "0.000667USD"
    ),
}
_USUAL_MODEL: Final = "whisper-1"  # a server with a single model ignores the name
_DAILY_BUDGET: Final = "1.00"
_OWN_SERVER_TIMEOUT_S: Final = 600  # without a GPU, transcribing can take as long as speaking


def add(session: Session, new: NewRoute, *, price: str | None, budget: str | None) -> None:
    """Add the transcription route. Nothing is saved if its test yields no transcript."""
    if new.name or new.default or new.settings:
        raise UsageError(
            "--transcription cannot be combined with --name, --default or the options for prompts",
            hint="set its price per minute with --price",
        )
    url, service = _server(new)
    route = _route_table(new, url, service, price=price, budget=budget)
    key = read_key(new, TRANSCRIPTION, is_needed=service is not None)
    with output.progress(f"adding {route['model']}"):
        test = session.call(
            operations.add_transcription, route, key, replace=new.replace, test=not new.no_test
        )
    # The test may have found that the server uses whisper.cpp's path.
    saved = session.last_config().section(RouterConfig).transcription
    if saved and saved.path != TRANSCRIPTION_PATH:
        route |= {"base_url": str(saved.base_url), "path": saved.path}
        url = saved.url
    _print_added(session, route, url, test)
    if not is_loopback(url):
        output.note(f"{url.host} will receive the voice notes and audio files in your chats")
    if new.key_env and session.home.is_held():
        output.note(f"the node reads {route['api_key']} from the environment in which it started")


def _print_added(session: Session, route: dict[str, Any], url: Url, test: RouteTest | None) -> None:
    lines = [f"added {TRANSCRIPTION}: {route['model']} at {url}"]
    per_minute = route.get("price_per_minute")
    if per_minute is not None and Money.parse_written(per_minute).micro > 0:
        lines.append(f"a minute of audio costs {per_minute}; it may spend {route['budget']} a day")
    if test is not None:
        lines.append(f"it responded in {test.seconds:g} s")
        if test.ok:
            lines.append(test.text)
    result = {"name": TRANSCRIPTION, **route, "test": asdict(test) if test else None}
    session.answer(result, text=lines)
    if test is not None and not test.ok:
        output.note(test.why)
        output.hint("use a server that hears long voice notes; see docs/howto/messengers.md")


def _route_table(
    new: NewRoute,
    url: Url,
    service: _HostedService | None,
    *,
    price: str | None,
    budget: str | None,
) -> dict[str, Any]:
    """Return the `[router.transcription]` table with defaults for any missing options.

    Raises UsageError if the price is unknown, unless the server is local and has no budget.
    """
    model = new.model or (service.model if service else _USUAL_MODEL)
    route: dict[str, Any] = {"base_url": str(url), "model": model}
    if service and model == service.model:
        price = price or service.price_per_minute
    if price is None and (budget or service or not is_loopback(url)):
        why = f"the price of {model} is not known, and its budget needs it"
        raise UsageError(why, hint="add --price 0.006USD (per minute of audio; or 0.00USD)")
    per_minute = Money.parse_written(written_price(price or "0"))
    if price is not None:
        route["price_per_minute"] = str(per_minute)
    is_paid = per_minute.micro > 0
    if is_paid or budget:
        route["budget"] = written_price(budget or _DAILY_BUDGET + per_minute.currency)
    if not is_paid and service is None:
        route["timeout_secs"] = _OWN_SERVER_TIMEOUT_S
    if new.key_env:
        route["api_key"] = f"${{{new.key_env}}}"
    return route


def _server(new: NewRoute) -> tuple[Url, _HostedService | None]:
    """Return the base URL, and the hosted service that it belongs to, if any.

    `new.provider` is the name of a hosted service, or the address of a server.
    """
    service = _HOSTED.get(new.provider.lower())
    is_address = "." in new.provider or ":" in new.provider
    if service is None and (new.url or not is_address):
        raise UsageError(f"--transcription expects a server's URL, or one of {', '.join(_HOSTED)}")
    url = typed_url(new.url or (service.base_url if service else new.provider))
    if url.query:
        raise UsageError("the URL must not have a query string")
    for known in _HOSTED.values():
        if Url.parse(known.base_url).host == url.host:
            return Url.parse(known.base_url), known
    # Accept a bare host and the full endpoint, as well as the base URL.
    path = url.path.rstrip("/") or "/v1"
    return Url.parse(url.origin + path.removesuffix(TRANSCRIPTION_PATH)), service
