"""Make the parameters of a command from the annotations of its function.

    def read(
        journal: Annotated[str, Argument("JOURNAL")],
        *,
        limit: Annotated[int, Option("-n", "--limit", min=1)] = 20,
    ) -> None: ...

A parameter without a default is required; `list[str] | None` may be given several times.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

import click

from akshi_mesh.api.options import Argument, Option

__all__ = ["Argument", "Option", "parameters_of"]


def parameters_of(function: Callable[..., Any]) -> list[click.Parameter]:
    """Return click parameters for the `Argument` and `Option` annotations of `function`."""
    found = []
    for parameter in inspect.signature(
        function, annotation_format=Format.FORWARDREF
    ).parameters.values():
        kind, *notes = get_args(parameter.annotation) or (None,)
        for option in notes:
            if isinstance(option, Argument | Option):
                found.append(_click_parameter(parameter, kind, option))
    return found


def _click_parameter(
    parameter: inspect.Parameter, kind: Any, option: Argument | Option
) -> click.Parameter:
    if get_origin(kind) in {Union, UnionType}:
        kind = next(member for member in get_args(kind) if member is not NoneType)
    is_list = get_origin(kind) is list
    shared: dict[str, Any] = {
        "type": _click_type(get_args(kind)[0] if is_list else kind, option),
        "metavar": "N" if option.metavar is None and kind is int else option.metavar,
        "help": option.help,
    }
    if is_list:
        shared["callback"] = lambda _context, _parameter, values: list(values) or None
    if parameter.default is not parameter.empty:
        shared["default"] = parameter.default
    if isinstance(option, Argument):
        return _Argument([parameter.name], nargs=-1 if is_list else 1, **shared)
    names = option.names or (f"--{parameter.name.replace('_', '-')}",)
    return click.Option(
        [parameter.name, *names],
        required=parameter.default is parameter.empty,
        is_flag=kind is bool,
        multiple=is_list,
        show_default=bool(parameter.default),
        **shared,
    )


class _Argument(click.Argument):
    def make_metavar(self, ctx: click.Context) -> str:
        del ctx
        shown = f"[{self.metavar}]" if self.metavar and not self.required else self.metavar or ""
        return f"{shown}..." if shown and self.nargs != 1 else shown


def _click_type(kind: Any, option: Argument | Option) -> Any:
    if get_origin(kind) is Literal:
        return click.Choice(get_args(kind))
    if kind is Path:
        return click.Path(path_type=Path)
    if option.min is not None or option.max is not None:
        return click.IntRange(option.min, option.max)
    if kind is str and _names_a_node(option):
        return _NodeName()
    return kind


def _names_a_node(option: Argument | Option) -> bool:
    if option.metavar == "NAME":
        return "name or DID" in (option.help or "")
    return option.metavar in {"DID", "DID[@HOST:PORT]", "NODE", "PEER", "WHO"}


class _NodeName(click.types.StringParamType):
    """A node's name, or its DID, which may have been pasted with the text around it."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        text: str = super().convert(value, param, ctx)
        if "did:key:" not in text:
            return text
        from akshi_mesh.presentation.pasted import find_did

        return find_did(text)
