"""Print the public surface of the installed release, one fact a line.

    python -I surface.py            what this release promises
    python -I surface.py FOLDER...  what it still has of the releases whose fixtures lie there

This file runs under the interpreter of any release, so it imports nothing of the tests. A line is a
promise: a later release must print it, too. Only `needs` is the other way round: a later release
may drop such a line, but may not add one to something that was there.
"""

import ast
import inspect
import pkgutil
import re
import sys
from contextlib import suppress
from enum import Enum
from importlib import import_module
from importlib.machinery import PathFinder
from pathlib import Path

import akshi_mesh

ROOT = Path(akshi_mesh.__file__).parents[1]
SDK = ROOT / "sandbox/sdk"
PYTHON_SDK = SDK if (SDK / "akshi.py").exists() else SDK / "python"  # it moved in 0.7
IS_FIRST = (ROOT / "akshi_mesh/api/openapi.py").exists()
SDK_MODULES = ("akshi", "akshi_assistant", "akshi_testing", "akshi_values")
SDK_NAMES = {
    "js": r"^export (?:async )?(?:function|class|const) (\w+)|^  (?:async )?(\w+)(?:\(.*\{$|: \()",
    "h": r"\b(akshi_\w+|AKSHI_\w+)\b",
    "rs": r"\bpub (?:fn|struct|enum|mod|const|type) (\w+)",
    "zig": r"\bpub (?:fn|const|var) (\w+)",
}


def app():
    package = "program" if (ROOT / "akshi_mesh/program").exists() else "cli"  # up to 0.2.0
    found = import_module(f"akshi_mesh.{package}.commands").app
    return import_module("typer.main").get_command(found) if IS_FIRST else found


def commands():
    return _command(app(), "command akshi-node")


def _command(command, name):
    yield name
    arguments = [
        parameter for parameter in command.params if parameter.param_type_name == "argument"
    ]
    for parameter in command.params:
        words = (
            [f"#{arguments.index(parameter)}"]
            if parameter in arguments
            else parameter.opts + parameter.secondary_opts
        )
        yield from (f"{name} takes {word}" for word in words)
        choices = getattr(getattr(parameter, "type", None), "choices", ())
        yield from (f"{name} takes {words[0]}={choice}" for choice in choices)
        if parameter.required:
            yield f"{name} needs {words[0]}"
    if hasattr(command, "list_commands"):
        context = command.context_class(command)
        for word in command.list_commands(context):
            yield from _command(command.get_command(context, word), f"{name} {word}")


def routes():
    if IS_FIRST:
        document = import_module("akshi_mesh.api.openapi").document(version="")
    else:
        from akshi_mesh.api import server
        from akshi_mesh.feature import each

        operations = [operation for module in each("operations") for operation in module.operations]
        document = server.document(operations, version="")
    paths, shapes = document["paths"], document["components"]["schemas"]
    for package in ("akshi_mesh", "akshi_mesh.compat"):  # The module moved in 0.5.
        with suppress(ImportError):
            yield from _aliases(list(_routes(paths, shapes)), import_module(f"{package}.aliases"))
    yield from _routes(paths, shapes)


def _aliases(lines, aliases):
    """Yield the lines that hold through `aliases`; a running node shows them in test_homes.py."""
    keys = {new: old for old, new in aliases.ARGUMENTS.items()}
    routes = {f"/v1/{new}": f"/v1/{old}" for old, new in aliases.ROUTES.items()}
    for line in lines:
        path = line.split()[1]
        if path in routes:
            renamed = re.sub(
                r"(takes|needs) (\w+)", lambda m: f"{m[1]} {keys.get(m[2], m[2])}", line
            )
            yield renamed.replace(path, routes[path])
        if key := aliases.BARE_EVENTS.get(path.removeprefix("/v1/")):
            yield line.replace(f" gives .{key}.", " gives .")


def _routes(paths, shapes):
    for path, methods in paths.items():
        yield f"route {path}"
        if post := methods.get("post"):
            for parameter in post.get("parameters", ()):  # of a route with a raw body
                for kind in _kinds(parameter["schema"], shapes):
                    yield f"route {path} takes {parameter['name']} {kind}"
            if body := post.get("requestBody", {}).get("content", {}).get("application/json"):
                for key, schema in body["schema"]["properties"].items():
                    for kind in _kinds(schema, shapes):
                        yield f"route {path} takes {key} {kind}"
                yield from (f"route {path} needs {key}" for key in body["schema"]["required"])
            for body in post["responses"]["200"].get("content", {}).values():
                yield from (f"route {path} gives {key}" for key in _keys(body["schema"], shapes))


def _kinds(schema, shapes):
    schema = shapes.get(schema.get("$ref", "").rpartition("/")[2], schema)
    for arm in schema.get("anyOf", ()):
        yield from _kinds(arm, shapes)
    kinds = schema.get("type", "string" if "enum" in schema else ())
    yield from [kinds] if isinstance(kinds, str) else kinds


def _keys(schema, shapes, at="", seen=()):
    if (name := schema.get("$ref", "").rpartition("/")[2]) and name not in seen:
        yield from _keys(shapes[name], shapes, at, (*seen, name))
    for arm in schema.get("anyOf", ()):
        yield from _keys(arm, shapes, at, seen)
    for inner in ("items", "additionalProperties"):
        if isinstance(schema.get(inner), dict):
            yield from _keys(schema[inner], shapes, f"{at}[]", seen)
    for key, below in schema.get("properties", {}).items():
        yield f"{at}.{key}"
        yield from _keys(below, shapes, f"{at}.{key}", seen)


class AnyFiles:
    def place(self, written):
        return str("/files" / Path(written))

    def leads_through(self, *_):
        return False

    def __getattr__(self, _question):
        return lambda *_: True


def example():
    """Return the example runtime.toml of the reference. It omits some sections."""
    page = (ROOT / "docs/reference/runtime-toml.md").read_text()
    return re.search(r"```toml\n(.*?)```", page, re.DOTALL)[1]


def settings(text):
    """Return the keys that the reader asks for while it accepts `text`."""
    from akshi_mesh.config.load import read_config
    from akshi_mesh.config.section import Section

    found, close = set(), Section.close

    def noting_close(section):
        table = [part for part in section._path if isinstance(part, str)]
        found.update(f"setting {'.'.join([*table, key])}" for key in section._known)
        close(section)

    Section.close = noting_close
    read_config(text, file="runtime.toml", files=AnyFiles())
    Section.close = close
    return found


def events():
    packages = ("akshi_mesh", "sandbox", "sync")
    source = "".join(
        path.read_text() for package in packages for path in (ROOT / package).rglob("*.py")
    )
    logged = set(re.findall(r'"([a-z]+\.[a-z_]+)"', source))
    for row in (ROOT / "docs/reference/events.md").read_text().splitlines():
        if row.startswith("| `"):
            names, _, fields = row.split("|")[1:4]
            for name in logged.intersection(re.findall(r"`(.*?)`", names)):
                yield f"event {name}"
                words = re.findall(r"\w+", re.sub(r"\(.*?\)", "", fields))
                yield from (f"event {name} gives {word}" for word in words)


def sdks():
    for suffix, pattern in SDK_NAMES.items():
        for path in SDK.glob(f"*.{suffix}"):
            for found in re.finditer(pattern, path.read_text(), re.MULTILINE):
                yield f"sdk {suffix} {found[found.lastindex]}"


def world():
    text = " ".join(re.sub(r"//.*", "", (ROOT / "sandbox/wit/akshi.wit").read_text()).split())
    yield f"wit {text.partition(';')[0]}"
    for _, name, body in re.findall(r"(interface|world) (\S+) \{((?:[^{}]|\{[^{}]*\})*)\}", text):
        for item in re.findall(r"\s*(use [^;]*;|[^;{]*\{[^}]*\}|[^;]*;)", body):
            if not item.startswith("use "):
                yield f"wit {name} {item}"


def python_names():
    """Return the public names of this release, as `module:name`."""
    identity = pkgutil.iter_modules([str(ROOT / "identity")], "identity.")
    modules = [module.name for module in identity if module.name != "identity.aliases"]
    modules += [name for name in SDK_MODULES if PathFinder.find_spec(name, [str(PYTHON_SDK)])]
    if not IS_FIRST:
        features = sorted(ROOT.glob("akshi_mesh/features/*/operations.py"))
        modules += [f"akshi_mesh.features.{path.parent.name}.operations" for path in features]
        modules += ["akshi_mesh.client"]
    names = {f"{module}:{name}" for module in modules for name in _defined(import_module(module))}
    assistant = () if IS_FIRST else ("akshi_assistant",)
    for package in ("identity", "identity.trust", "sync", "testnet", "akshi", *assistant):
        names |= {f"{package}:{name}" for name in getattr(import_module(package), "__all__", ())}
    if not IS_FIRST:
        client = import_module("akshi_mesh.client")
        if hasattr(client, "__path__"):  # Since 0.10, it is a package that only exports names.
            names |= {f"akshi_mesh.client:{name}" for name in client.__all__}
    imports = r"^\s*from ((?:akshi_mesh|identity|sync|testnet)[\w.]*) import ([\w, ]+)$"
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md")):
        for module, words in re.findall(imports, page.read_text(), re.MULTILINE):
            names |= {f"{module}:{word.split()[0]}" for word in words.split(",")}
    return names


def _defined(module):
    if module.__name__.endswith(".operations"):  # It may export names that are defined in `api/`.
        yield from getattr(module, "__all__", ())
    for node in ast.parse(inspect.getsource(module)).body:
        targets = getattr(node, "targets", [getattr(node, "target", node)])
        for name in (
            getattr(target, "name", None) or getattr(target, "id", "_") for target in targets
        ):
            if not name.startswith("_"):
                yield name


def python(names):
    # Looking up an old name loads `identity.aliases`, which adds methods to two classes. With a
    # set's random order, those methods would sometimes be missing.
    for place in sorted(names):
        module, _, name = place.partition(":")
        with suppress(ImportError, AttributeError):
            yield from _value(getattr(__import__(module, fromlist=[name]), name), f"python {place}")


def _value(value, name):
    yield name
    if inspect.isfunction(value) or inspect.ismethod(value):
        yield from _parameters(inspect.signature(value).parameters.values(), name)
    elif type(value).__name__ == "Operation":
        yield from _parameters(value.parameters.values(), name)
    elif inspect.isclass(value):
        ours = [base for base in value.__mro__ if base.__module__ not in sys.stdlib_module_names]
        members = {key for base in ours for key in (*vars(base), *inspect.get_annotations(base))}
        for key in (member for member in members if not member.startswith("_")):
            member = getattr(value, key, None)
            yield from _value(None if inspect.isclass(member) else member, f"{name}.{key}")
        is_enum = issubclass(value, Enum)
        if ours and (is_enum or inspect.isfunction(value.__init__) or hasattr(value, "_fields")):
            # A result may get more fields, so nothing is said about what a constructor needs.
            # In newer Pythons, the signature of an enum hides what its metaclass takes.
            call = type(value).__call__.__get__(value) if is_enum else value
            lines = _parameters(inspect.signature(call).parameters.values(), name)
            yield from (line for line in lines if " needs " not in line)


def _parameters(parameters, name):
    for number, parameter in enumerate(parameters):
        if (
            parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
            or parameter.name == "self"
        ):
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{name} takes #{number}={parameter.name}"
        else:
            yield f"{name} takes {parameter.name}"
        if parameter.kind == parameter.POSITIONAL_OR_KEYWORD:
            yield f"{name} takes {parameter.name}"
        if parameter.default is parameter.empty:
            yield f"{name} needs {parameter.name}"


def main(folders):
    sys.path.append(str(PYTHON_SDK))
    import_module("akshi_testing").install()
    lines = [
        line for folder in folders for line in (folder / "surface.txt").read_text().splitlines()
    ]
    names = {line.split()[1] for line in lines if re.fullmatch(r"python [\w.]+:\w+", line)}
    found = {*commands(), *routes(), *events(), *sdks(), *world(), *python(names or python_names())}
    for text in [(folder / "reference.toml").read_text() for folder in folders] or [example()]:
        found |= settings(text)
    print(*sorted(found), sep="\n")


if __name__ == "__main__":
    if sys.argv[1:] == ["--example"]:
        print(example(), end="")
    else:
        main([Path(argument) for argument in sys.argv[1:]])
