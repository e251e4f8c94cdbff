"""Derive a command's name, help, arguments and options from its operation.

Positional parameters become arguments and keyword-only parameters become options, unless an
annotation from `api/options.py` overrides that. A command that reads a file, prompts or makes
several calls is written by hand and registered with `command` instead.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, Final, get_args, get_origin

import click

from akshi_mesh.api.options import NO_EXPIRY, ApiOnly, Argument, Form, Option
from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_text
from akshi_mesh.cli.session import Session, command
from akshi_mesh.config.time_text import from_now_ms

if TYPE_CHECKING:
    from akshi_mesh.api.operation import Operation

Given = Mapping[str, Any]  # the arguments of the operation, by name

_READERS: Final[Mapping[Form, Callable[[str], object]]] = {
    "time": from_now_ms,
    "expiry": lambda text: NO_EXPIRY if text == "none" else from_now_ms(text),
    "text": given_text,
}


def operation_command[ResultT](
    app: click.Group,
    operation: Operation[..., ResultT],
    print_result: Callable[[ResultT], None],
    *,
    name: str | None = None,
) -> None:
    """Register a CLI command that calls `operation`.

    The command prints the result with `print_result`, or as JSON if `--json` is given.
    """

    def show(session: Session, result: ResultT, _: Given) -> None:
        if session.as_json:
            output.print_json_lines(result)
        else:
            print_result(result)

    derived_command(app, operation, show, name=name)


def derived_command[ResultT](
    app: click.Group,
    operation: Operation[..., ResultT],
    show: Callable[[Session, ResultT, Given], None],
    *,
    name: str | None = None,
) -> None:
    """Add a CLI command to `app` that calls the API `operation`, with the same parameters.

    `show(session, result, arguments)` prints the result, and must handle --json itself.
    """
    notes = {key: _note_of(parameter) for key, parameter in operation.parameters.items()}
    typed = {key: note for key, note in notes.items() if not isinstance(note, ApiOnly)}

    def run(session: Session, /, **arguments: Any) -> None:
        given = {
            key: _READERS[form](value) if (form := typed[key].form) else value
            for key, value in arguments.items()
            if value is not None
        }
        show(session, session.call(operation, **given), {**arguments, **given})

    run.__doc__ = operation.function.__doc__
    own = [inspect.Parameter("session", inspect.Parameter.POSITIONAL_ONLY)]
    own.extend(_as_typed(operation.parameters[key], note) for key, note in typed.items())
    run.__signature__ = inspect.Signature(own)  # type: ignore[attr-defined]
    command(app, name or operation.function.__name__.rstrip("_").replace("_", "-"))(run)


def _note_of(parameter: inspect.Parameter) -> Argument | Option | ApiOnly:
    is_annotated = get_origin(parameter.annotation) is Annotated
    note = get_args(parameter.annotation)[1] if is_annotated else None
    if isinstance(note, Argument | Option | ApiOnly):
        return note
    if parameter.kind is inspect.Parameter.KEYWORD_ONLY:
        return Option(help=note)
    return Argument(parameter.name.rpartition("_")[2].upper(), help=note)


def _as_typed(parameter: inspect.Parameter, note: Argument | Option) -> inspect.Parameter:
    """Convert an operation's parameter into the equivalent CLI command parameter."""
    kind = parameter.annotation
    default = parameter.default
    if get_origin(kind) is Annotated:
        kind = get_args(kind)[0]
    if note.form:
        kind = str
    elif kind in (Sequence[str], Sequence[str] | None):
        kind = list[str]
        default = None
    if isinstance(note, Option) and note.default is not None:
        default = note.default
    return parameter.replace(
        annotation=Annotated[kind, note], default=default, kind=inspect.Parameter.KEYWORD_ONLY
    )
