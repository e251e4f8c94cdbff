"""`agents pack`, and `agents add` for packages, which shows the signer and requested
permissions.
"""

import re
import shlex
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final

import click

from akshi_mesh.authoring.compiling import noting_compilation
from akshi_mesh.authoring.environments.store import CodeStore
from akshi_mesh.authoring.runner import require_jail
from akshi_mesh.cli import output
from akshi_mesh.cli.agent_choices import Choices
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.add import asked_rights, note_unallowed
from akshi_mesh.commands.agents.allow import config_path, note_missing_model
from akshi_mesh.commands.agents.library_advice import COST
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.limits import default_limits
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import AgentWishes, InstalledAgent, PackagePreview
from akshi_mesh.features.agents.packages.format import PACKAGE_BYTES_MAX, read_package
from akshi_mesh.features.agents.rights import read_allowed, summary_of
from akshi_mesh.presentation import human
from akshi_mesh.process.uploads import Uploads
from identity.files import replace_file
from identity.keys import SignedFormat
from identity.trust import Capability
from sandbox.agent_spec import FUEL_DEFAULT, AgentSpec
from sandbox.runtimes.files import read_file

SUFFIX: Final = ".akshi"
LEFT_OUT_SHOWN_MAX: Final = 10
_URL: Final = re.compile(r"https?://", re.IGNORECASE)


def pack(
    session: Session,
    agent: str,
    out: Path | None,
    version: str | None,
    include: Sequence[str],
    *,
    memory_mb: int | None,
) -> None:
    """Write an agent's package file. An existing file is overwritten only if it is a package."""
    specs = {spec.name: spec for spec in session.last_config().agents}
    if agent not in specs and (Path(agent).exists() or agent.endswith((".py", ".wasm"))):
        agent = _agent_of(Path(agent), specs.values())
    packed = session.call(
        operations.pack, agent, version=version, include=tuple(include), memory_mb=memory_mb
    )
    out = out or Path(f"{packed.name}-{packed.version}{SUFFIX}")
    if out.exists() and not _begins_as_package(out):
        raise UsageError(f"{out} already exists and is not a package; choose another --out")
    for spec in session.last_config().agents:
        if spec.source and out.resolve().is_relative_to(Path(spec.path).resolve()):
            why = f"writing the package to {out} would change the files of the agent {spec.name}"
            raise UsageError(f"{why}; choose an --out outside its directory")
    out.parent.mkdir(parents=True, exist_ok=True)
    replace_file(out, packed.data, mode=0o666)
    with Uploads(session.home).holding(packed.data) as upload:
        seen = session.call(operations.preview, upload)
    facts = {key: value for key, value in asdict(packed).items() if key != "data"}
    session.answer(
        {**facts, "file": str(out.absolute()), "wants": seen.wishes.rights},
        text=f"{out}: {packed.name} {packed.version}, {human.size(len(packed.data))}",
    )
    describe(seen)
    if agent in specs and specs[agent].is_python:
        note_unallowed(specs[agent])
    if agent in specs:
        _note_limits(specs[agent], seen.wishes)
    if packed.not_packed:
        output.note(
            f"not packed, so each owner must configure these: {'; '.join(packed.not_packed)}"
        )
    if packed.left_out:
        named = _some_of(packed.left_out)
        output.note(f"skipped files that are not code: {named}; add them with --include PATTERN")
    if packed.ignored:
        named = _some_of(packed.ignored)
        output.note(f"skipped git-ignored files: {named}; add one with --include PATH")


def _some_of(paths: Sequence[str]) -> str:
    more = len(paths) - LEFT_OUT_SHOWN_MAX
    return ", ".join(paths[:LEFT_OUT_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


def _note_limits(spec: AgentSpec, wishes: AgentWishes) -> None:
    """Warn if a deployed agent would have lower limits than here, or needs a higher ceiling."""
    memory_mb = wishes.limits.get("memory_mb", 0)
    limits: dict[str, Any] = {"fuel": FUEL_DEFAULT, **default_limits(spec)}
    deployed = replace(spec, **limits)
    given_mb = deployed.memory_mb
    if memory_mb > given_mb:
        output.note(
            "each node must approve that much memory, or allow it with "
            f"`deploy allow --limit memory_mb={memory_mb}`"
        )
    elif not memory_mb and spec.memory_mb > given_mb:
        output.note(
            f"{spec.name} has {spec.memory_mb} MiB of memory here, but only {given_mb} "
            f"MiB when deployed; if it needs more, pack it with --memory {spec.memory_mb}"
        )
    if spec.uses_runner and spec.scratch_mb > deployed.scratch_mb:
        output.note(
            f"{spec.name} has {spec.scratch_mb} MiB of scratch space here, but only "
            f"{deployed.scratch_mb} MiB when deployed; each node's owner can raise scratch_mb in "
            "[agents.limits]"
        )
    if not spec.uses_runner and "fuel" not in wishes.limits and spec.fuel > deployed.fuel:
        output.note(
            f"when deployed, a task gets {deployed.fuel / spec.fuel:.0%} of the CPU time that it "
            f"has here; if it needs more, set fuel = {spec.fuel} in [agents.limits] and pack again"
        )


def _agent_of(file: Path, specs: Iterable[AgentSpec]) -> str:
    """Return the name of the agent that runs from `file`. Raises UsageError."""
    for spec in specs:
        if Path(spec.path).resolve() == file.resolve():
            return spec.name
    why = (
        f"{file} is not an agent on this node; add it first, with the permissions that its "
        "package should request"
    )
    raise UsageError(why, hint=f"akshi-node agents add {shlex.quote(str(file))}")


def is_package(file: str) -> bool:
    """Return whether a command-line argument refers to a package, by URL, suffix or content."""
    path = Path(file).expanduser()
    is_named = path.suffix == SUFFIX and not path.is_dir()
    return bool(_URL.match(file)) or is_named or _begins_as_package(path)


def _begins_as_package(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(len(SignedFormat.PACKAGE.value)) == SignedFormat.PACKAGE.value


@contextmanager
def uploaded(session: Session, file: str) -> Iterator[str]:
    """Upload a package file or URL to the node, and yield the upload ID.

    Raises:
        UsageError, InvalidAgent: there is no such file, or it is too large.
    """
    session.require_home()
    if not is_package(file):
        _refuse_agent(session, file)
    if _URL.match(file):
        import trio

        from akshi_mesh.cli.command_proxy import proxy_of_node
        from akshi_mesh.features.agents.packages.download import fetch

        with proxy_of_node(session, without="download the file with another program"):
            data = trio.run(fetch, file)
    elif not Path(file).expanduser().exists():
        raise UsageError(f"{file}: no such file")
    else:
        data = read_file(Path(file).expanduser(), bytes_max=PACKAGE_BYTES_MAX)
    with Uploads(session.home).holding(data) as upload:
        yield upload


@contextmanager
def _suggesting_update(seen: PackagePreview, file: str) -> Iterator[None]:
    """Add an `agents update` hint to errors in the block, if the packaged agent already exists."""
    try:
        yield
    except OperatorError as error:
        # The node only knows the upload, so its own hint cannot include the file name.
        if seen.source and not _URL.match(file):
            path = shlex.quote(str(Path(file).expanduser()))
            error.hint = f"akshi-node agents update {seen.name} {path}"
        raise


def _refuse_agent(session: Session, word: str) -> None:
    """Raise UsageError if `word` looks like an agent's name or source instead of a package."""
    path = Path(word).expanduser()
    if path.suffix == ".py" or path.is_dir() or not (path.suffix or "/" in word or path.exists()):
        agents = session.last_config().agents
        names = (spec.name for spec in agents if Path(spec.path).resolve() == path.resolve())
        raise UsageError(
            f"{word} is not a package; pack the agent first, then pass the package file",
            hint=f"akshi-node agents pack {shlex.quote(next(names, path.absolute().stem))}",
        )


def describe(seen: PackagePreview) -> None:
    """Print who signed a package, what it contains and what it requests."""
    names = {"self": "this node", seen.signer: "a trusted node", "": "unknown to this node"}
    who = names.get(seen.signer_name, seen.signer_name)
    output.note(f"{seen.name} {seen.version} is signed by {seen.signer} ({who})")
    if seen.description:
        output.note(f"its description: {seen.description}")
    if seen.tier == 2:
        output.note(f"it runs in tier 2, which is {COST}")
        output.note(f"its libraries, from pip's index: {', '.join(seen.has_libraries) or 'none'}")
    elif seen.has_libraries:
        output.note(f"it includes the libraries {', '.join(seen.has_libraries)}")
    output.note(f"it requests {', '.join(seen.wishes.in_words()) or 'no capability'}")


def accept_tier(
    session: Session, upload: str, seen: PackagePreview, tier: int | None, *, is_asked: bool = True
) -> int:
    """Return the tier that the owner accepts. If it is the package's, install its libraries."""
    accepted = tier or seen.old_tier or 1
    if tier is None and accepted != seen.tier and is_asked and sys.stdin.isatty():
        click.confirm(f"Run {seen.name} in tier {seen.tier}?", abort=True, err=True)
        accepted = seen.tier
    if accepted == seen.tier == 2:
        require_jail(session.last_config())
        lock = read_package(Uploads(session.home).path(upload).read_bytes()).lock
        assert lock is not None
        CodeStore(session.home).install_lock(lock, output.note)
    return accepted


def add(session: Session, upload: str, choices: Choices, *, file: str) -> InstalledAgent:
    """Describe a package, prompt for the permissions that it requests, and add its agent."""
    seen = session.call(
        operations.preview, upload, agent=choices.name or None, signer=choices.signer
    )
    describe(seen)
    allow = list(choices.allow)
    budget = choices.budget
    takes_settings = choices.takes_settings
    tier = choices.tier
    if not seen.source:  # do not prompt if the name is taken; the node will refuse
        tier = accept_tier(session, upload, seen, tier)
        wanted = read_allowed(seen.wishes.rights)
        allow, budget = asked_rights(session, wanted, replace(choices, name=seen.name))
        settings = AgentWishes(limits=seen.wishes.limits, schedule=seen.wishes.schedule).in_words()
        if settings and not takes_settings and sys.stdin.isatty():
            takes_settings = click.confirm(f"Apply {', '.join(settings)}?", err=True)
    with noting_compilation(), _suggesting_update(seen, file):
        done = session.call(
            operations.add,
            upload,
            name=seen.name,
            signer=choices.signer,
            allow=allow,
            budget=budget,
            settings=takes_settings,
            inherit=choices.inherits,
            trial=choices.has_trial,
            labels=choices.has_labels,
            tier=tier,
            url_env=choices.url_env,
        )
    given = read_allowed(allow)
    path = config_path(session)
    output.note(f"{done.name} is in {path}, and may use {summary_of(given)}")
    if Capability.INFERENCE in given:
        note_missing_model(session, ConfigEdit(path), done.name)
    note_missing(done)
    return done


def note_missing(done: InstalledAgent) -> None:
    """List what the package requested but was not granted, with the commands to grant it."""
    lacks = done.lacks
    name = done.name
    if done.note:
        output.note(done.note)
    if missing := lacks.in_words():
        output.note(f"{name} requests more than it was granted: {', '.join(missing)}")
    for command in lacks.commands(name):
        output.hint(command)
