"""Report the files that the jail masks in a native agent's directory, and apply `--copy-env`.

Values are never printed, because telling secrets from settings is a heuristic.
"""

import os
import re
import shlex
from collections import ChainMap
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.dotenv import parse_dotenv
from akshi_mesh.cli import output
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation.escape import escape_text
from sandbox.agent_spec import ENV_MAX, variable_error
from sandbox.rules.secrets import CREDENTIAL_NAME, is_for_vault
from sandbox.runtimes.files import read_file
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.native.image import ENVIRONMENT
from sandbox.runtimes.native.loopback.endpoints import MODEL_HOSTS

FILE_BYTES_MAX: Final = 1 << 20  # a real file has a few kilobytes
_NOT_THE_PROJECT: Final = frozenset({".git", ".venv", "venv", "node_modules"})
_TEMPLATES: Final = frozenset({"example", "sample", "template", "dist"})
# Overriding these would cut the agent off from the node's endpoints.
_MANAGED: Final = frozenset({"PATH", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"}).union(
    ENVIRONMENT, *MODEL_HOSTS.values()
)
_SECRET_NAME: Final = re.compile(
    r"SECRET|PASSW|PASSPHRASE|CREDENTIAL|MNEMONIC|WEBHOOK|"
    r"(^|_)(APIKEY|KEYS?|TOKEN|PASS|PWD?|PIN|SALT|DSN|COOKIES?|AUTHORIZATION)(_|$)",
    re.IGNORECASE,
)
# A login in a URL, a field of a connection string or of JSON, a PEM key, or an HTTP credential.
_SECRET_VALUE: Final = re.compile(
    r"://[^/@]*@|(key|token|secret|password|pwd|sig)[\"']?[=:]|PRIVATE KEY|^(Bearer|Basic) ",
    re.IGNORECASE,
)
_RANDOM_TEXT: Final = re.compile(r"[A-Za-z0-9+]{20}")
_REFERENCE: Final = re.compile(r"\$\{(\w+)(?::-([^${}]*))?\}")
_REFERENCES_MAX: Final = 32  # per value, which bounds the size of its expansion
_EXPANDED_CHARS_MAX: Final = 16 << 10  # more than an agent's variable can hold


def environment_from(
    folder: Path, files: Sequence[str], *, reserved: Sequence[str] = ()
) -> dict[str, str]:
    """Read the `.env` files passed to --copy-env, and return their non-secret variables.

    `files` are relative to `folder`, and later ones take precedence. Notes are printed about
    skipped variables and about files that the sandbox hides from the agent. The variables in
    `reserved` are skipped, because the node sets them to the URLs of databases.

    Raises:
        UsageError, InvalidAgent: a file cannot be read, or there are too many variables.
    """
    _note_masked(folder, offers_copy=not files)
    copied: dict[str, str] = {}
    for name, value in _resolved([_read(folder, file) for file in files]).items():
        why = "--url-env reserves it" if name in reserved else _why_not_copied(name, value)
        if why:
            # The last line of an unquoted base64 key looks like an assignment.
            shown = "a variable" if _RANDOM_TEXT.search(name) else name[:80]
            output.note(escape_text(f"{shown} was not copied: {why}"))
        else:
            copied[name] = value
        if len(copied) > ENV_MAX:
            raise UsageError(
                f"--copy-env: an agent's environment holds at most {ENV_MAX} variables; put those "
                "that it needs in a separate file, and pass that"
            )
    if files:
        output.note(f"copying {', '.join(copied) or 'nothing'} to the agent's environment")
    return copied


def _note_masked(folder: Path, *, offers_copy: bool) -> None:
    root = folder.resolve()
    credentials = ProgramFolder(folder).credentials()
    masked = {Path(path).relative_to(root) for path in credentials}
    if (folder / ".env").is_symlink():  # its target is masked, or is outside the jail
        masked.add(Path(".env"))
    own = sorted(path for path in masked if _NOT_THE_PROJECT.isdisjoint(path.parts))
    if not own:
        return
    names = ", ".join(map(str, own))
    output.note(escape_text(f"the agent cannot read files that may hold secrets: {names}"))
    settings = next(filter(_is_env_file, own), None)
    if settings and offers_copy:
        output.note(
            escape_text(
                f"the settings in {settings} will not apply; to pass the non-secret ones, add the "
                f"agent with --copy-env {shlex.quote(str(settings))}, or set its `environment` "
                "in runtime.toml"
            )
        )


def _is_env_file(path: Path) -> bool:
    words = path.name.split(".")
    return "env" in words and _TEMPLATES.isdisjoint(words)


def _read(folder: Path, file: str) -> dict[str, str]:
    path = folder / file
    # In a cloned project, `.env` could be a symlink to one of the user's own files.
    real = Path(os.path.realpath(path))
    if path.is_relative_to(folder) and not real.is_relative_to(folder.resolve()):
        raise UsageError(
            f"--copy-env: {file} leads to {real}, outside the agent's directory; if you mean "
            "that file, pass its absolute path"
        )
    try:
        parsed = parse_dotenv(read_file(path, bytes_max=FILE_BYTES_MAX))
    except OSError as failure:
        raise UsageError(
            f"--copy-env: could not read {path}: {failure.strerror}; give a path relative to the "
            "agent's directory"
        ) from failure
    for number in parsed.invalid_lines:
        output.note(escape_text(f"{file} line {number} was skipped: expected NAME=VALUE in UTF-8"))
    return parsed.variables


def _resolved(files: Sequence[Mapping[str, str]]) -> dict[str, str]:
    """Merge the variables of `files`, and expand their references.

    A reference is resolved against the merged variables before it, so that an override in a later
    file reaches the values that depend on it. Failing that, it is resolved in reading order, as in
    python-dotenv. The caller's own environment is never used.
    """
    in_order: dict[str, str] = {}
    for variables in files:
        for name, written in variables.items():
            in_order[name] = _expanded(written, in_order, has_defaults=True)
    merged: dict[str, str] = {}
    for name, written in ChainMap(*map(dict, reversed(files))).items():
        value = _expanded(written, merged, has_defaults=False)
        merged[name] = in_order[name] if "${" in value else value
    return merged


def _expanded(value: str, known: Mapping[str, str], *, has_defaults: bool) -> str:
    """Replace `${NAME}` and `${NAME:-DEFAULT}` in `value`.

    A reference to a variable that will not be copied stays, so that no secret gets another name.
    """

    def replacement(reference: re.Match[str]) -> str:
        name, default = reference.groups()
        if name not in known:
            has_default = has_defaults and default is not None
            is_usable = has_default and not (default and _may_be_secret(name, default))
            return default if is_usable else reference[0]
        return reference[0] if _why_not_copied(name, known[name]) else known[name]

    expanded = _REFERENCE.sub(replacement, value, _REFERENCES_MAX)
    return expanded if len(expanded) <= _EXPANDED_CHARS_MAX else value


@cache  # a long value may be referred to many times
def _why_not_copied(name: str, value: str) -> str | None:
    if name.upper() in _MANAGED:
        return "the node manages it"
    if _may_be_secret(name, value):
        return "it may be a secret"
    if "${" in value:
        return "it has a ${...} reference that could not be expanded"
    return variable_error(name, value)


def _may_be_secret(name: str, value: str) -> bool:
    if is_for_vault(name, value) or _RANDOM_TEXT.search(f"{name} {value}"):
        return True
    if value.lower() in ("true", "false", "0", "1"):  # a switch, such as REQUIRE_AUTH
        return False
    has_secret_name = CREDENTIAL_NAME.search(name) or _SECRET_NAME.search(name)
    return bool(has_secret_name or _SECRET_VALUE.search(value))
