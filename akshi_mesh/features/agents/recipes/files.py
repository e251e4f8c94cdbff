"""Read a recipe file that a user supplies, and describe it before anything is installed.

The file is untrusted. It can only name exact versions of registry packages, and paths inside the
agent's own directory.
"""

import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from akshi_mesh.config.toml_text import decode_text, toml_values
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.recipes import CodingRecipe, architecture_named
from sandbox.agent_spec import is_inner_path, variable_error

FILE_BYTES_MAX: Final = 64 << 10  # the user has to review it; the built-in ones have about 1 KiB
_REQUIRED: Final = ("title", "version", "packages", "program")
_TYPES: Final[Mapping[str, type]] = {
    **dict.fromkeys(("title", "version", "program"), str),
    **dict.fromkeys(("pinned", "arguments", "executables"), list),
    **dict.fromkeys(("packages", "tools", "environment", "home"), dict),
    "node": int,
}
_TYPE_NAMES: Final[Mapping[type, str]] = {
    str: "a string",
    list: "a list of strings",
    dict: "a table of strings",
    int: "a whole number",
}
_PACKAGE: Final = re.compile(r"(?:@[a-z0-9][a-z0-9_.-]{0,99}/)?[a-z0-9][a-z0-9_.-]{0,99}")
_VERSION: Final = re.compile(r"[0-9]{1,16}\.[0-9]{1,16}\.[0-9]{1,16}(?:-[A-Za-z0-9.-]{1,64})?")
_HOME_PREFIX: Final = re.compile(r"^(?:~|\$HOME|\$\{HOME\})/")
_ARCHIVES: Final = (".tgz", ".tar", ".tar.gz")  # npm takes such a name or version for a local file


def read_recipe(path: Path) -> CodingRecipe:
    """Read and validate a coding agent's install recipe from a TOML file. Raises UsageError."""
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise UsageError(f"the recipe {path} exceeds {FILE_BYTES_MAX >> 10} KiB")
    except OSError as failure:
        raise UsageError(f"could not read the recipe {path}: {failure.strerror}") from failure
    table = toml_values(decode_text(data, file=str(path)), file=str(path))
    if problem := next(_type_problems(table), ""):
        raise UsageError(f"{path}: {problem}")
    written = CodingRecipe(**table)
    if problem := next(_value_problems(written), ""):
        raise UsageError(f"{path}: {problem}")
    # A standard name wins over another spelling of the same architecture.
    packages = {architecture_named(key): name for key, name in written.packages.items()}
    packages |= {key: name for key, name in written.packages.items() if key in packages}
    home = {_in_home(name): text for name, text in written.home.items()}
    return replace(written, packages=packages, home=home)


def _in_home(path: str) -> str:
    """Return a key of [home] relative to the home directory, which people write as `~/`."""
    return _HOME_PREFIX.sub("", path)


def _type_problems(table: Mapping[str, Any]) -> Iterator[str]:
    for key, value in table.items():
        if key not in _TYPES:
            yield f"unknown key {key[:40]!r}; a recipe has {', '.join(_TYPES)}"
        elif type(value) is not _TYPES[key] or not _holds_only_strings(value):
            yield f"{key}: expected {_TYPE_NAMES[_TYPES[key]]}"
    yield from (f"a recipe needs {key!r}" for key in _REQUIRED if not table.get(key))


def _holds_only_strings(value: object) -> bool:
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list):
        return all(isinstance(item, str) and "\0" not in item for item in value)
    return True


def _value_problems(recipe: CodingRecipe) -> Iterator[str]:
    own = [f"{package}@{recipe.version}" for package in recipe.packages.values()]
    for requirement in (*own, *recipe.pinned):
        package, _, version = requirement.rpartition("@")
        is_archive = package.endswith(_ARCHIVES) or version.lower().endswith(_ARCHIVES)
        if is_archive or not (_PACKAGE.fullmatch(package) and _VERSION.fullmatch(version)):
            yield f"{requirement[:120]!r} is not an npm package at an exact version, such as 1.2.3"
    home = [_in_home(name) for name in recipe.home]
    if len(set(home)) < len(home):
        yield "home: two keys name the same file, with and without ~/"
    paths = {"program": [recipe.program], "executables": recipe.executables, "home": home}
    for key, values in paths.items():
        for path in values:
            if not is_inner_path(path):
                yield f"{key}: expected a relative path without . or .., not {path[:80]!r}"
            elif any("**" in part and part != "**" for part in path.split("/")):
                yield f"{key}: ** must be a whole path component in {path[:80]!r}"
    for name, value in recipe.environment.items():
        if why := variable_error(name, value):
            yield f"environment: {why}"


def describe(recipe: CodingRecipe) -> Iterator[str]:
    """Yield lines of text that describe what `recipe` installs, runs and configures.

    The lines contain untrusted text, so escape them before printing.
    """
    packages = ", ".join((f"{recipe.package}@{recipe.version}", *recipe.pinned))
    yield f"installs from npm, with dependencies and without install scripts: {packages}"
    interpreter = ["node"] if recipe.node else []
    yield f"runs in the jail: {shlex.join((*interpreter, recipe.program, *recipe.arguments))}"
    yield from (f"makes executable: {pattern}" for pattern in recipe.executables)
    yield from (f"sets {name}={value}" for name, value in recipe.environment.items())
    for name, text in recipe.home.items():
        yield f"writes ~/{name} in the jail:"
        yield from (f"  | {line}" for line in text.splitlines())
