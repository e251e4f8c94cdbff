"""Print the fields of the installed release's public dataclasses and named tuples.

    python -I fields.py            those of this release
    python -I fields.py FOLDER...  those that it has for the names in the fixtures there

A line is `PLACE: FIELD; FIELD=DEFAULT; …`, with the fields in order. A named tuple has the word
`tuple` after its place, which is normally `MODULE:NAME`.

A program can also get an instance of a class that has no public name, as the result of a public
function or inside another value. Such a class may be renamed or moved, so its place is the path to
it. For example, `akshi:Records.history>` is the class in the result of that method.

Like surface.py, this file runs under the interpreter of a release.
"""

import dataclasses
import inspect
import re
import runpy
import sys
import typing
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

defaults = SimpleNamespace(**runpy.run_path(str(Path(__file__).with_name("defaults.py"))))
surface = defaults.surface
# This method returns the simulator's internal state, which holds most of the node's own classes.
INTERNAL = "testnet.world.world:World.site_of"


def has_fields(value):
    if not inspect.isclass(value) or value.__module__.partition(".")[0] in sys.stdlib_module_names:
        return False
    return dataclasses.is_dataclass(value) or (
        issubclass(value, tuple) and hasattr(value, "_fields")
    )


def default_of(field):
    """Return the text of a dataclass field's default, or None if it has none."""
    if field.default is not dataclasses.MISSING:
        return defaults.shown(field.default) or "…"
    if field.default_factory is dataclasses.MISSING:
        return None
    # Any other factory may be renamed, and its result may be a time or a random value.
    is_builtin = getattr(field.default_factory, "__module__", "") == "builtins"
    return f"{field.default_factory.__name__}()" if is_builtin else "…"


def fields_of(cls):
    """Map the name of each field to the text of its default, or to None."""
    if dataclasses.is_dataclass(cls):
        return {field.name: default_of(field) for field in dataclasses.fields(cls)}
    given = {name: defaults.shown(value) or "…" for name, value in cls._field_defaults.items()}
    return {name: given.get(name) for name in cls._fields}


def line_of(place, cls):
    fields = fields_of(cls).items()
    words = [name if default is None else f"{name}={default}" for name, default in fields]
    kind = "" if dataclasses.is_dataclass(cls) else " tuple"
    return f"{place}{kind}: {'; '.join(words)}"


def classes_in(annotation, namespace, expanded=()):
    """Yield the classes with fields in an annotation such as `list[Entry] | None`."""
    if isinstance(annotation, typing.ForwardRef):
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        if annotation in expanded:  # a recursive alias, such as that for JSON values
            return
        expanded = (*expanded, annotation)
        try:
            annotation = eval(annotation, dict(namespace))
        except NameError:  # it is imported only for the type checker
            return
    origin = typing.get_origin(annotation)
    if has_fields(origin or annotation):
        yield origin or annotation
    if origin is not typing.Literal:
        arguments = typing.get_args(annotation)
        for argument in arguments[:1] if origin is typing.Annotated else arguments:
            yield from classes_in(argument, namespace, expanded)


def results_of(value):
    """Yield the classes that a function, a property or an operation returns."""
    for wrapper in ("fget", "func", "__func__", "function"):
        with suppress(AttributeError):
            value = object.__getattribute__(value, wrapper)
    if inspect.isfunction(value):
        function = inspect.unwrap(value)
        yield from classes_in(inspect.get_annotations(function).get("return"), function.__globals__)


def members_of(cls):
    """Yield the name of each public member, with each class that it is, holds or returns."""
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in sys.stdlib_module_names:
            continue
        namespace = vars(sys.modules[base.__module__])
        for name, annotation in inspect.get_annotations(base).items():
            yield from ((name, found) for found in classes_in(annotation, namespace))
        for name, member in vars(base).items():
            classes = [member] if has_fields(member) else results_of(member)
            yield from ((name, found) for found in classes)


def reachable(place, value, outer=()):
    """Yield `value` if it has fields, and the classes with fields that it leads to."""
    if has_fields(value):
        yield place, value
    if not inspect.isclass(value):
        for result in results_of(value):
            yield from reachable(f"{place}>", result, (value,))
        return
    for name, inner in members_of(value):
        # The methods of a class without a public name are internal, but `astuple` sees its fields.
        is_visible = name in fields_of(value) if outer else not name.startswith("_")
        if is_visible and inner not in (*outer, value) and f"{place}.{name}" != INTERNAL:
            yield from reachable(f"{place}.{name}>", inner, (*outer, value))


def native_names():
    """Make `akshi_agent` importable, and return its public names. The first release has none."""
    for path in (surface.ROOT / "sandbox").rglob("akshi_agent.py"):
        sys.path.append(str(path.parent))
        return {f"akshi_agent:{name}" for name in surface._defined(import_module("akshi_agent"))}
    return set()


def places(names):
    found = []
    for place in sorted(names):
        module, _, name = place.partition(":")
        try:
            value = getattr(__import__(module, fromlist=[name]), name)
        except (ImportError, AttributeError):
            continue  # the test reports a recorded place that has no line
        found += reachable(place, value)
    return found


def main(folders):
    sys.path.append(str(surface.PYTHON_SDK))
    import_module("akshi_testing").install()
    native = native_names()
    if folders:
        recorded = "".join((folder / "fields.txt").read_text() for folder in folders)
        found = places(set(re.findall(r"^[\w.]+:\w+", recorded, re.MULTILINE)))
    else:
        # Each public name is recorded. A class without one is recorded under its shortest place.
        everywhere = places(surface.python_names() | native)
        found = [(place, cls) for place, cls in everywhere if ">" not in place]
        for place, cls in sorted(everywhere, key=lambda item: (item[0].count(">"), item[0])):
            if all(cls is not known for _, known in found):
                found.append((place, cls))
    print(*sorted({line_of(place, cls) for place, cls in found}), sep="\n")


if __name__ == "__main__":
    main([Path(argument) for argument in sys.argv[1:]])
