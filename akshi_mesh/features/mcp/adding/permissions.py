"""Ask the owner for a new server's paths, environment variables, headers and `world`.

Flags take precedence. Anything else is prompted for on a terminal, and refused without one.
"""

import json
import os
import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import get_args

from akshi_mesh.errors import UsageError
from akshi_mesh.features.mcp.adding.recipe import is_placeholder
from akshi_mesh.features.mcp.setup import Dialog
from akshi_mesh.presentation.escape import escape_text
from sandbox.agent_spec import World
from sandbox.rules.secrets import CREDENTIAL_NAME

_AFTER_THESE_NO_PATH = frozenset({"-m", "-c", "-e"})


@dataclass(slots=True)
class PathRights:
    """Collects the paths that a new MCP server may read and write.

    With `yes`, paths in its arguments and environment become readable without a prompt.
    """

    yes: bool
    dialog: Dialog
    read: list[str] = field(default_factory=list)
    write: list[str] = field(default_factory=list)

    def give(self, read: Sequence[str], write: Sequence[str]) -> None:
        """Grant the paths from --read and --write. Raises UsageError if one does not exist."""
        for given, paths in ((read, self.read), (write, self.write)):
            for path in map(absolute, given):
                if not _exists(path):
                    raise UsageError(f"{path} does not exist", hint=f"mkdir -p {shlex.quote(path)}")
                paths.append(path)

    def in_arguments(self, arguments: Sequence[str]) -> list[str]:
        """Ask for access to each path in `arguments`; return `arguments` with absolute paths."""
        found = []
        for before, word in zip(("", *arguments), arguments, strict=False):
            option, _, value = word.partition("=") if word.startswith("-") else ("", "", word)
            is_path = value and before not in _AFTER_THESE_NO_PATH
            if is_path and (_looks_like_path(value) or _exists(value)):
                found.append((f"{option}=" if option else "") + self._named(value))
            else:
                found.append(word)
        return found

    def in_variables(self, env: Mapping[str, str]) -> dict[str, str]:
        """Ask the user to grant access to each path among the values of `env`.

        Return a copy of `env` in which those paths are absolute.
        """
        return {
            name: self._named(value) if _looks_like_path(value) and ":" not in value else value
            for name, value in env.items()
        }

    def of_script(self, script: str) -> None:
        """Let the MCP server read its own `script`.

        For a Node.js script, also ask the user to grant access to the project directory.
        """
        folders = Path(script).parents if script.endswith(("js", ".ts")) else ()
        project = next((folder for folder in folders if (folder / "package.json").is_file()), None)
        if project is not None and "node_modules" not in project.parts:
            self._named(str(project))
        if not self._covers(script):
            self.read.append(script)

    def _named(self, written: str) -> str:
        path = absolute(written)
        if path == "/" or self._covers(path):  # never grant the whole file system
            return path
        # Programs save files by renaming a temporary one, so writing needs the directory.
        folder = path if Path(path).is_dir() else str(Path(path).parent)
        if not _exists(path) and (folder == "/" or not _exists(folder)):
            self.dialog.note(f"{path} does not exist")
            return written
        to_read = path if _exists(path) else folder
        if self.yes:
            answer = "read"
        elif self.dialog.can_ask:
            also = "it" if folder == to_read else folder
            question = escape_text(f"Allow the server to read {to_read}, or also write {also}?")
            answer = self.dialog.choose(question, ["read", "write", "no"], default="read")
        else:
            flags = f"--read {shlex.quote(to_read)} or --write {shlex.quote(folder)}"
            words = f"allow it to read {to_read} or write {folder}"
            remedy = self.dialog.remedy(words, options=f"before --, add {flags}")
            raise UsageError(f"the server refers to {path}; {remedy}")
        if answer == "read":
            self.read.append(to_read)
        elif answer == "write":
            self.write.append(folder)
        return path

    def _covers(self, path: str) -> bool:
        real = Path(os.path.realpath(path))
        return any(
            real.is_relative_to(os.path.realpath(granted)) for granted in (*self.read, *self.write)
        )


def absolute(written: str) -> str:
    """Expand `~` and make the path absolute, without resolving symlinks."""
    return os.path.abspath(os.path.expanduser(written))  # noqa: PTH100, PTH111 - links stay


def variables(
    of_recipe: Mapping[str, str],
    flags: Sequence[str],
    dialog: Dialog,
    *,
    optional: Collection[str] = (),
) -> dict[str, str]:
    """Merge an MCP server's documented environment variables with `--env`; fill in placeholders.

    An empty credential counts as a placeholder, unless it is named in `optional`.
    """
    found = dict(of_recipe)
    for name, has_value, value in (flag.partition("=") for flag in flags):
        found[name] = value if has_value else "<missing>"
    for name, value in found.items():
        is_blank = not value and name not in optional and CREDENTIAL_NAME.search(name)
        if is_placeholder(value) or is_blank:
            remedy = f"export it, or add --env {name}=VALUE"
            found[name] = dialog.environ.get(name) or _asked(name, dialog, remedy)
    return found


def headers(of_recipe: Mapping[str, str], flags: Sequence[str], dialog: Dialog) -> dict[str, str]:
    """Merge an MCP server's documented HTTP headers with `--header`, and fill in placeholders."""
    given = {name.strip(): value.strip() for name, _, value in (f.partition(":") for f in flags)}
    named = {name.lower() for name in given}
    found = {name: text for name, text in of_recipe.items() if name.lower() not in named} | given
    for name, value in found.items():
        if not value or is_placeholder(value):
            typed = dialog.piped_line() if name in given else ""
            typed = typed or _asked(name, dialog, f"add --header {name}, and pipe the value in")
            is_token = name.lower() == "authorization" and " " not in typed
            found[name] = f"Bearer {typed}" if is_token else typed
    return found


def world(
    definitions: Sequence[str], reading: Sequence[str], dialog: Dialog, *, yes: bool
) -> World:
    """Ask the user whether an MCP server accesses their own data, the public web, or both.

    With `yes`, do not prompt. The answer is then "own" if the server's read-only tools, named in
    `reading`, all set `openWorldHint` to false in their JSON `definitions`, and otherwise "both".
    """
    if yes:
        tools = [tool for tool in map(json.loads, definitions) if tool["name"] in reading]
        hints = [tool.get("annotations") for tool in tools]
        closed = [isinstance(hint, dict) and hint.get("openWorldHint") is False for hint in hints]
        return "own" if closed and all(closed) else "both"
    if not dialog.can_ask:
        return "both"
    question = "Does the server access your own data, the public web, or both?"
    answer: World = dialog.choose(question, get_args(World), default="both")
    return answer


def _asked(name: str, dialog: Dialog, options: str) -> str:
    if not dialog.can_ask:
        remedy = dialog.remedy("replace the placeholder with the real value", options=options)
        raise UsageError(f"the server needs a value for {name}; {remedy}")
    return dialog.ask_secret(escape_text(f"Value of {name}")).strip()


def _looks_like_path(word: str) -> bool:
    return word in {".", "..", "~"} or word.startswith(("/", "./", "../", "~/"))


def _exists(path: str) -> bool:
    return os.path.exists(path)  # noqa: PTH110 - also false for a word that is too long for a path
