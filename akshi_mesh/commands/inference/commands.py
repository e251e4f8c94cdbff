"""`models add|list|test|remove|vectors`: the routes of `[router]`, and `[embeddings]`."""

from collections.abc import Sequence
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.commands.own_devices import has_others
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.inference import operations
from akshi_mesh.features.inference.operations import RouteInfo, RouteTest

Text = str | None
Provider = Annotated[
    str,
    Argument(
        "PROVIDER",
        help="openai, anthropic, gemini, xai, openrouter, deepseek, azure, ollama, llama.cpp;"
        " the URL of a server; NODE/MODEL for a model that a peer shares; or 'NODE/*' for all"
        " of its models, including later ones. With --transcription: openai, groq or a URL.",
    ),
]
RouteName = Annotated[
    Text,
    Option(metavar="NAME", help="The name that agents use. Defaults to the provider's name."),
]
IsForVectors = Annotated[
    bool,
    Option(help="Use it as the embedding model for semantic search. Usually detected by name."),
]
KeepAlive = Annotated[
    Text, Option(metavar="DURATION", help="How long Ollama keeps the model loaded, such as 8h.")
]
IsForSpeech = Annotated[
    bool, Option(help="Use it to transcribe voice notes. It never receives prompts.")
]
MinutePrice = Annotated[
    Text,
    Option("--price", metavar="PRICE", help="With --transcription: the price per minute of audio."),
]
DailyBudget = Annotated[
    Text,
    Option(metavar="AMOUNT", help="With --transcription: the daily limit. Defaults to 1.00."),
]


def register(app: CommandGroup) -> None:
    command(app, "add")(add)
    derived_command(app, operations.routes, _show_routes, name="list")
    command(app, "test")(check)
    operation_command(app, operations.remove, lambda done: output.print_lines(done["note"]))
    command(app, "vectors")(vectors)
    app.group_options("add", {"Options": "--model --name --url --default --transcription --yes"})


def add(
    session: Session,
    provider: Provider,
    *,
    model: Annotated[
        Text, Option(metavar="MODEL", help="The provider's name for the model.")
    ] = None,
    name: RouteName = None,
    url: Annotated[
        Text, Option("--url", "--base-url", metavar="URL", help="Override the provider's base URL.")
    ] = None,
    price_in: Annotated[
        Text, Option(metavar="PRICE", help="Price per million input tokens, such as 3.00USD.")
    ] = None,
    price_out: Annotated[
        Text, Option(metavar="PRICE", help="Price per million output tokens.")
    ] = None,
    max_tokens: Annotated[int | None, Option(min=1, help="Maximum tokens per response.")] = None,
    effort: Annotated[
        Text, Option(metavar="EFFORT", help="Reasoning effort: none, low, medium, high, …")
    ] = None,
    like: Annotated[
        Text, Option(metavar="MODEL", help="A known model with the same API behavior and prices.")
    ] = None,
    num_ctx: Annotated[
        int | None, Option(min=1, help="Ollama's context window, in tokens.")
    ] = None,
    keep_alive: KeepAlive = None,
    key_env: Annotated[
        Text, Option(metavar="VARIABLE", help="Read the API key from this environment variable.")
    ] = None,
    no_key: Annotated[bool, Option(help="Do not ask for an API key.")] = False,
    vectors: IsForVectors = False,
    transcription: IsForSpeech = False,
    price: MinutePrice = None,
    budget: DailyBudget = None,
    default: Annotated[
        bool, Option(help="Use it for prompts that do not specify a model.")
    ] = False,
    replace: Annotated[
        bool, Option(help="Replace the model with this name, or accept a peer's new prices.")
    ] = False,
    no_test: Annotated[bool, Option(help="Skip the test prompt.")] = False,
    yes: Annotated[bool, Option("-y", "--yes", help="Accept the suggested prices.")] = False,
) -> None:
    """Add a model, with its API key and prices.

    This asks for the key, suggests prices, sends a test prompt and saves the route.

    The key is read from a hidden prompt or from standard input. A peer's model needs no key,
    and has the peer's prices.

    Example: akshi-node models add anthropic --model claude-sonnet-5
    """
    from akshi_mesh.commands.inference import questions
    from akshi_mesh.commands.inference import transcription as dialog

    given = {"price_in": price_in, "price_out": price_out, "max_tokens": max_tokens}
    given |= {"reasoning_effort": effort, "like": like, "num_ctx": num_ctx}
    given |= {"keep_alive": keep_alive, "vectors": vectors or None}
    settings = {key: value for key, value in given.items() if value is not None}
    flags = (no_key, default, replace, no_test, yes)
    new = questions.NewRoute(provider, model, name, url, key_env, *flags, settings)
    if transcription:
        dialog.add(session, new, price=price, budget=budget)
    elif price or budget:
        hint = "for a language model, use --price-in and --price-out; budgets belong to agents"
        raise UsageError("--price and --budget need --transcription", hint=hint)
    else:
        questions.add(session, new)


def check(
    session: Session,
    name: Annotated[
        Text,
        Argument(
            "NAME", help="The model to test. Defaults to all, or with --assistant the default."
        ),
    ] = None,
    *,
    assistant: Annotated[
        bool, Option(help="Try everyday requests, and say whether the model is good enough.")
    ] = False,
    yes: Annotated[bool, Option("-y", "--yes", help="With --assistant: accept the cost.")] = False,
) -> None:
    """Send a short prompt to a model, and show the response or error.

    Example: akshi-node models test anthropic
    """
    if assistant:
        session.require_assistant().try_assistant(session, name, yes=yes)
    else:
        _show_tests(session, session.call(operations.check, name))


def vectors(
    session: Session,
    model: Annotated[
        Text,
        Argument(
            "MODEL",
            help=(
                "An ONNX sentence encoder: a directory or a Hugging Face name. Defaults to the "
                "configured model, or Xenova/all-MiniLM-L6-v2."
            ),
        ),
    ] = None,
) -> None:
    """Enable semantic search with a small local embedding model.

    This installs missing libraries, downloads and tests the model, writes [embeddings], and
    restarts the node if it is running. No text leaves this machine.

    Example: akshi-node models vectors
    """
    from akshi_mesh.commands.inference import encoder_setup

    encoder_setup.set_up(session, model)


def _show_routes(session: Session, routes: Sequence[RouteInfo], _: Given) -> None:
    empty = "no models; add one: akshi-node models add PROVIDER"
    if not routes and has_others(session):
        empty += "; or use another device's models: akshi-node models add 'NODE/*'"
    routes = [*routes, *session.call(operations.transcription)]
    session.rows(routes, _route_row, empty=empty)
    for route in () if session.as_json else routes:
        if route.problem:
            what = route.name if route.follows else f"the last prompt to {route.name} failed"
            output.note(f"{what}: {route.problem}")
        if route.stated_percent > 100:
            output.note(
                f"{route.name} charged {route.stated_percent} % of its configured prices; "
                "raise them in runtime.toml"
            )


def _route_row(route: RouteInfo) -> Sequence[str]:
    tier = f" up to {route.tiers_above[0]:,} tokens" if route.tiers_above else ""
    price = f"{route.price_in} in, {route.price_out} out{tier}" if route.price_in else "free"
    if route.price_per_minute:
        price = f"{route.price_per_minute} a minute, up to {route.budget} a day"
    return (
        route.name,
        route.provider,
        f"{route.node}/{route.model}" if route.node else route.model,
        "local" if route.is_local else "remote",
        price,
        "default" if route.is_default else "",
    )


@output.ignoring_closed_pipes()
def _show_tests(session: Session, tests: Sequence[RouteTest]) -> None:
    session.rows(tests, _test_row, empty="")
    if failed := [test.name for test in tests if not test.ok]:
        hint = "if its key or address has changed: akshi-node models add PROVIDER --replace"
        if failed == ["transcription"]:
            hint = (
                "to change its key or server: akshi-node models add URL --transcription --replace"
            )
        raise CommandFailed(f"the test failed for {', '.join(failed)}", hint=hint)


def _test_row(test: RouteTest) -> Sequence[str]:
    detail = " ".join(test.text.split()) if test.ok else test.why
    return ("ok" if test.ok else "bad", test.name, f"{test.seconds:g} s", test.cost or "-", detail)
