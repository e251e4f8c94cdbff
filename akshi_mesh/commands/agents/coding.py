"""`agents add --workspace`: a coding agent from a recipe, or any program that speaks ACP."""

import os
import shlex
import shutil
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from subprocess import CompletedProcess
from typing import Final

import click

from akshi_mesh.authoring.coding_trial import refuse_without_jail, try_coding_agent
from akshi_mesh.cli import output
from akshi_mesh.cli.agent_choices import Choices
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.add import warn_of_outside_files, write_allowed
from akshi_mesh.commands.agents.allow import asked_budget, config_path
from akshi_mesh.config.builtin import is_followed_model
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import placed
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.agents import operations, recipes
from akshi_mesh.features.agents.operations import InstalledAgent, NativeStart
from akshi_mesh.features.agents.recipes import CodingRecipe
from akshi_mesh.features.agents.recipes.files import describe, read_recipe
from akshi_mesh.features.agents.rights import read_allowed, refuse_program_folder, with_agent
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.indexes import WAY_OUT, Indexes, find_indexes
from akshi_mesh.process.installer import run_installer
from akshi_mesh.process.toolchains import toolchain_environment
from identity.trust import Capability
from sandbox.runtimes.native.copied_files import why_not_copyable
from sandbox.runtimes.native.folder import ProgramFolder

DEFAULT_MODEL: Final = "default"
_GIT_S: Final = 30.0
_ENV_FILES: Final = (".env", ".env.local", ".env.test")


def write_coding_agent(
    session: Session, word: str, choices: Choices, *, workspace: str, command: str | None
) -> InstalledAgent:
    """Test-run a coding agent and add it to the configuration.

    `word` is the argument of `agents add`. If it names an install recipe, such as `codex`, the
    program is installed first. Otherwise it is the directory of a program that `command` starts.

    Raises:
        UsageError, CommandFailed: the agent cannot run; nothing was written.
    """
    if choices.tier not in (None, 2) or choices.a2a_port or choices.signer:
        raise UsageError(
            "an agent with a workspace runs in tier 2 (as a jailed native process); "
            "omit --tier, --a2a-port and --signer"
        )
    allowed: dict[Capability, tuple[str, ...]] = {
        Capability.INFERENCE: (),
        **read_allowed(choices.allow),
    }
    repository = _repository(workspace)
    routes = _routes(session, choices.model)
    copied = _files_to_copy(Path(repository), choices.copy_files)
    recipe = _recipe(word, command)
    refuse_without_jail()
    with ExitStack() as undo:
        if recipe is not None:
            choices = replace(choices, name=choices.name or Path(word).stem)
            if recipes.is_file_name(word):
                _confirm_recipe(recipe, choices, repository)
            folder, start = _from_recipe(session, recipe, choices, undo)
        else:
            folder, start = _from_folder(session, word, choices, command)
            choices = replace(choices, name=choices.name or folder.name)
        resumes = _asked_resume() if choices.resumes is None else choices.resumes
        start = replace(start, workspace=repository, resume=resumes, copy_files=copied)
        cid = ProgramFolder(folder).cid(start.command)
        if choices.has_trial:
            edit = ConfigEdit(config_path(session))
            spec = with_agent(edit, choices.name, folder, allowed, **start.settings)
            with output.progress(f"testing {choices.name} in its jail"):
                try_coding_agent(spec, hidden=[str(session.home.path)], models=routes)
        indexes = _agreed_indexes(choices.has_indexes)
        if indexes.rules:
            hosts = allowed.get(Capability.HTTP_FETCH, ())
            allowed[Capability.HTTP_FETCH] = (*hosts, *map(str, indexes.rules))
            start = _with_indexes(start, folder, indexes)
        choices = replace(choices, budget=choices.budget or asked_budget(session))
        choices = replace(choices, allow=(*choices.allow, Capability.INFERENCE))
        done = write_allowed(session, choices, folder, allowed, cid=cid, native=start)
        undo.pop_all()
    output.note(escape_text(f"each conversation gets a clone of what is committed in {repository}"))
    output.hint(f"to chat with it: akshi-node chat self/{done.name}")
    return done


def _asked_resume() -> bool:
    question = "Resume the agent's tasks after a restart, even if that repeats a command?"
    return sys.stdin.isatty() and click.confirm(question, err=True)


def _recipe(word: str, command: str | None) -> CodingRecipe | None:
    """Load the coding agent's install recipe that `word`, a built-in name or a path, refers to.

    Return None if `word` is not a recipe, or if a custom `command` is given.
    """
    if command is not None:
        return None
    if recipes.is_file_name(word):
        return read_recipe(Path(placed(word, base=Path.cwd())))
    return CodingRecipe.named(word) if word in recipes.names() else None


def _confirm_recipe(recipe: CodingRecipe, choices: Choices, repository: str) -> None:
    """Show what a recipe file installs and allows. Raises Refused unless the user agrees."""
    lines = [
        *describe(recipe),
        f"lets the agent read, change and run a clone of {repository}",
        f"lets the agent use: {', '.join((Capability.INFERENCE, *choices.allow))}",
    ]
    output.note(escape_text(f"the recipe for {recipe.title}:"))
    for line in lines:
        output.note(escape_text(f"  {line}"))
    output.note("the program is not part of Akshi, and its own license and terms apply")
    if choices.accepts_recipe:
        return
    if not sys.stdin.isatty():
        raise Refused("nothing was installed; to confirm, add --accept-recipe")
    if not click.confirm("Install it?", err=True):
        raise Refused("nothing was installed, because the installation was not confirmed")


def _files_to_copy(repository: Path, typed: Sequence[str]) -> tuple[str, ...]:
    """Validate the --copy-file paths, and return them relative to `repository`.

    Also warns that the model's provider and the agent's users will be able to read the files.
    """
    names = tuple(dict.fromkeys(os.path.relpath(repository / path, repository) for path in typed))
    for name in names:
        if why := why_not_copyable(repository, name):
            raise UsageError(f"--copy-file: cannot copy {repository / name}: {why}")
        if not _is_ignored(repository, name):
            hint = "add it to .gitignore; a committed file is in every clone already"
            raise UsageError(f"--copy-file: git does not ignore {name}", hint=hint)
    if names:
        readers = "the model, its provider and everyone who may use the agent can read"
        output.note(escape_text(f"warning: {readers} {', '.join(names)}"))
    for name in _ENV_FILES:
        is_left_out = name not in names and not why_not_copyable(repository, name)
        if is_left_out and _is_ignored(repository, name):
            output.note(
                f"the agent's clones will not have {name}; if the model may read it, use "
                f"--copy-file {name}, or set the agent's `copy_files` in runtime.toml"
            )
    return names


def _is_ignored(repository: Path, name: str) -> bool:
    check = ("check-ignore", "--quiet", "--", f"./{name}")
    return _git(repository, "-c", "core.fsmonitor=", *check).returncode == 0


def _git(repository: Path | str, *arguments: str) -> CompletedProcess[str]:
    argv = ("git", "-c", "safe.directory=*", *arguments)
    return run_installer("git", argv, folder=Path(repository), timeout_s=_GIT_S)


def _from_recipe(
    session: Session, recipe: CodingRecipe, choices: Choices, undo: ExitStack
) -> tuple[Path, NativeStart]:
    # Validate the name before using it in a path.
    session.call(operations.name_for, "/", name=choices.name, inherit=True)
    folder = recipes.folder_of(session.home, choices.name)
    refuse_program_folder(session.home, folder)
    command = recipe.command(folder)
    try:
        if not folder.exists():
            folder.mkdir(parents=True)
            undo.callback(shutil.rmtree, folder, ignore_errors=True)
        _check_name(session, folder, choices)
        with output.progress(f"installing {recipe.title} {recipe.version}"):
            recipe.install(folder)
    except OSError as failure:
        why = f"{folder}: {failure.strerror}; set XDG_DATA_HOME to install elsewhere"
        raise UsageError(why) from failure
    output.note(escape_text(f"{recipe.title} {recipe.version} is in {folder}"))
    environment = {**recipe.environment, recipes.MODEL_VARIABLE: choices.model or DEFAULT_MODEL}
    return folder, NativeStart(command, environment=environment)


def missing_packages(word: str, command: str | None) -> list[str]:
    """Return the system packages that the coding agent `word`, such as `codex`, still needs.

    The result is empty if there is no install recipe for `word`, or a custom `command` is given.
    """
    recipe = _recipe(word, command)
    return [] if recipe is None else recipe.missing_packages()


def _from_folder(
    session: Session, word: str, choices: Choices, command: str | None
) -> tuple[Path, NativeStart]:
    folder = Path(placed(str(Path(word)), base=Path.cwd()))
    if not folder.is_dir() or not command:
        raise UsageError(
            f"--workspace expects one of {', '.join(recipes.names())}, a .toml recipe file, or "
            "the directory of another ACP agent together with the --command that starts it"
        )
    if choices.model is not None:
        raise UsageError(
            "--model only applies to the supported coding agents; set the model in this "
            "agent's own settings"
        )
    try:
        argv = tuple(shlex.split(command))
    except ValueError as wrong:
        raise UsageError(f"--command: {str(wrong).lower()}") from wrong
    refuse_program_folder(session.home, folder)
    _check_name(session, folder, replace(choices, name=choices.name or folder.name))
    warn_of_outside_files(folder, argv or ("",))
    # The agent starts in the clone, so paths to its own files must be absolute.
    rest = (str(folder / arg) if (folder / arg).is_file() else arg for arg in argv[1:])
    return folder, NativeStart((*argv[:1], *rest))


def _check_name(session: Session, folder: Path, choices: Choices) -> None:
    name = choices.name
    session.call(operations.name_for, str(folder), name=name, inherit=choices.inherits, once=True)


def _repository(typed: str) -> str:
    """Return the absolute path of the git repository that was passed to --workspace.

    Raises UsageError unless it is the root of a repository with at least one commit.
    """
    path = placed(str(Path(typed)), base=Path.cwd())
    if not typed or not Path(path).is_dir():
        raise UsageError(f"--workspace: no such directory: {path if typed else typed!r}")
    if shutil.which("git", path="/usr/local/bin:/usr/bin:/bin") is None:
        raise UsageError("a workspace needs git; install it with your system's package manager")
    found = _git(path, "rev-parse", "--show-prefix", "HEAD")
    below = found.stdout.partition("\n")[0]
    quoted = shlex.quote(path)
    if not found.stdout:
        hint = f"git -C {quoted} init, and commit its files"
        raise UsageError(f"--workspace: {path} is not a git repository", hint=hint)
    if below:
        top = os.path.normpath(Path(path).resolve() / ("../" * below.count("/")))
        raise UsageError(f"--workspace: expected the root of the repository, {top}")
    if found.returncode:
        raise UsageError(f"--workspace: {path} has no commit yet; the agent sees only commits")
    _check_partial_clone(path)
    return path


def _check_partial_clone(path: str) -> None:
    """Warn if `path` is a partial clone. Raises UsageError if files in HEAD are missing."""
    if not _git(path, "config", "--get-regexp", r"^remote\..*\.promisor$|\.partialclone$").stdout:
        return
    if "\n?" in _git(path, "rev-list", "--objects", "--missing=print", "--no-walk", "HEAD").stdout:
        why = f"--workspace: {path} is a partial clone, and files from its last commit are missing"
        raise UsageError(why, hint="clone the repository again, without --filter")
    output.note("this is a partial clone: if old files are missing, the agent gets no history")


def _routes(session: Session, model: str | None) -> list[str]:
    """Return the node's model names. Raises UsageError if `model` is not among them."""
    edit = ConfigEdit(config_path(session))
    names = [str(route.get("name")) for route in edit.get(("router", "routes"), [])]
    for name in (model, edit.get(("router", "default_route"))):
        if name and name not in names and is_followed_model(edit, name):
            names.append(name)
    if model not in (None, DEFAULT_MODEL, *names):
        raise UsageError(f"this node has no model {model!r}", hint="akshi-node models list")
    return names


def _with_indexes(start: NativeStart, folder: Path, indexes: Indexes) -> NativeStart:
    """Return a coding agent's `start` settings, with access to the package indexes in `indexes`.

    This adds the environment variables, readable toolchain paths and allow rules that the agent
    needs to install packages.
    """
    program = Path(ProgramFolder(folder).program(start.command[0]))
    toolchains = toolchain_environment(indexes.toolchains, program)
    return replace(
        start,
        environment=start.environment | indexes.environment | toolchains,
        read=tuple(path for toolchain in indexes.toolchains for path in toolchain.read),
        unasked=tuple(indexes.scopes),
    )


def _agreed_indexes(is_wanted: bool | None) -> Indexes:
    """Detect the user's package indexes, and return them if the user allows the agent access."""
    if is_wanted is False:
        return Indexes()
    with output.progress("detecting your package indexes"):
        found = find_indexes()
    for note in (*found.notes, *found.toolchain_notes):
        output.note(escape_text(note))
    if not found.rules:
        return found
    output.note("your package managers use these indexes:")
    for rule in found.rules:
        output.note(escape_text(f"  {rule}"))
    for toolchain in found.toolchains:
        reads = f", and read {', '.join(toolchain.read)}" if toolchain.read else ""
        output.note(
            escape_text(f"with these indexes, the agent can run {toolchain.program}{reads}")
        )
    output.note(WAY_OUT)
    if is_wanted is None and not sys.stdin.isatty():
        output.note("the agent cannot install packages; to allow that, add it with --indexes")
        return Indexes()
    is_wanted = is_wanted or click.confirm(
        "Allow the agent to install packages from there?", err=True
    )
    return found if is_wanted else Indexes()
