"""Inspect a component's imports and the permissions that an agent's configuration grants it.

Imports and exports are read without compiling the file. To check whether a node would accept the
component, it is compiled in a jailed child process, as a node would do.
"""

import hashlib
import os
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import trio

from akshi_mesh.authoring.specs import allowance
from akshi_mesh.config.model import Config
from akshi_mesh.errors import UsageError
from identity.cid import wasm_cid
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities import FUNCTIONS
from sandbox.capabilities.spend import budget
from sandbox.errors import InvalidAgent, MalformedInput
from sandbox.formats.component import MAGIC, form_problem, read_declarations
from sandbox.hostcall import WORKER_FUNCTIONS
from sandbox.runtimes.files import WASM_BYTES_MAX, read_file
from sandbox.runtimes.scan import Level, trial_needs_jail
from sandbox.runtimes.wasm.code_cache import KEY_BYTES
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.zygote import Zygote

INTERFACE_VERSION: Final = "0.1.0"
PREFIX: Final = "akshi:agent/"
SUFFIX: Final = f"@{INTERFACE_VERSION}"
ALWAYS = "always allowed"


@dataclass(frozen=True, slots=True)
class Import:
    """One import of a WebAssembly component. For an interface, `members` lists its functions."""

    name: str
    members: tuple[str, ...] = ()

    @property
    def interface(self) -> str | None:
        """The short name of the node's host interface that this import refers to, such as `task`.

        None if the import is not an interface that nodes provide.
        """
        bare = self.name.removeprefix(PREFIX).removesuffix(SUFFIX)
        known = bare == "types" or bare in _INTERFACES
        return bare if known and self.name == f"{PREFIX}{bare}{SUFFIX}" else None


@dataclass(frozen=True, slots=True)
class Component:
    """The imports and exports of a WebAssembly component.

    `fault` is the WebAssembly engine's error if the component declares something unsupported.
    """

    imports: tuple[Import, ...]
    exports: tuple[str, ...]
    fault: str = ""

    @property
    def functions(self) -> tuple[str, ...]:
        """The Akshi host functions that the component imports, as `interface.function`."""
        return tuple(
            f"{item.interface}.{member}"
            for item in self.imports
            if item.interface is not None
            for member in item.members
        )

    @property
    def capabilities(self) -> frozenset[Capability]:
        needed = (FUNCTIONS[name].capability for name in self.functions if name in FUNCTIONS)
        return frozenset(capability for capability in needed if capability is not None)

    @property
    def problems(self) -> tuple[str, ...]:
        """Reasons why no node can run this component, as far as its imports and exports show."""
        if self.fault:
            return (self.fault,)
        return (
            *(
                f"import {item.name[:200]!r} is not part of the agent interface"
                for item in self.imports
                if item.interface is None
            ),
            *(
                f"import {name[:200]} is not part of the agent interface"
                for name in self.functions
                if name not in FUNCTIONS and name not in WORKER_FUNCTIONS
            ),
            *(() if "run" in self.exports else ("the component has no export named run",)),
        )


_INTERFACES: Final = frozenset(name.partition(".")[0] for name in FUNCTIONS)


def read_component(wasm: bytes) -> Component:
    """Return the imports and exports of the WebAssembly component `wasm`.

    A core module is described as it would be after a node adapts it into a component.

    Raises:
        MalformedInput: not a component, truncated, or too large.
    """
    if len(wasm) > WASM_BYTES_MAX:
        raise MalformedInput(f"the file is larger than {WASM_BYTES_MAX >> 20} MiB")
    problem = form_problem(wasm)
    if problem is not None:
        raise MalformedInput(problem)
    from sandbox.worker.compose import calls, complete, provider
    from sandbox.worker.contract import PROGRAM_END, ContractBroken, is_build_leftover

    # isort: split
    # Importing `sandbox.worker` first selects the engine.
    from wasmtime import Engine, WasmtimeError, component

    engine = Engine()
    try:
        declared, exports = read_declarations(complete(wasm, engine))
    except ContractBroken:
        declared, exports = read_declarations(wasm)
    try:
        items = component.Component(engine, declared).type.imports(engine).items()
    except WasmtimeError as refused:
        return Component((), exports, str(refused).partition("\n")[0])
    imports = []
    for name, item in items:
        if is_build_leftover(name, item.ty, engine):
            continue
        members: tuple[str, ...] = ()
        if isinstance(item.ty, component.ComponentInstanceType):
            inside = item.ty.exports(engine).items()
            members = tuple(m for m, export in inside if isinstance(export.ty, component.FuncType))
        if not wasm.startswith(MAGIC):
            # The adapter of a core module imports everything, so list only the functions in use.
            members = tuple(member for member in members if calls(wasm, name, member))
        if provider(name) is None and name != PROGRAM_END:
            imports.append(Import(name, members))
    return Component(tuple(imports), exports)


@dataclass(frozen=True, slots=True)
class Inspected:
    path: Path
    size: int
    sha256: bytes
    component: Component

    @property
    def cid(self) -> str:
        return wasm_cid(self.sha256)


def inspect(path: Path) -> Inspected:
    """Read the component at `path` and its imports, without compiling or running it.

    Raises:
        UsageError: the file is not a complete component, or too large for a node.
        OSError: the file cannot be read.
    """
    try:
        wasm = read_file(path, bytes_max=WASM_BYTES_MAX)
        component = read_component(wasm)
    except InvalidAgent as unfit:
        raise UsageError(f"{path}: {unfit.why}") from unfit
    except MalformedInput as malformed:
        raise UsageError(f"{path}: {malformed}") from malformed
    return Inspected(path, len(wasm), hashlib.sha256(wasm).digest(), component)


def refusal(path: Path, sha256: bytes, minimum: Level = "jail") -> str | None:
    """Compile a component in a jailed process. Return why it was rejected, or None on success.

    Raises:
        JailMissing, ZygoteLost: the child process could not be started.
        UsageError: the file has changed since `inspect` read it.
    """
    return trio.run(_refusal, path, sha256, trial_needs_jail(minimum))


async def _refusal(path: Path, sha256: bytes, needs_jail: bool) -> str | None:
    with tempfile.TemporaryDirectory(prefix="akshi-inspect-") as directory:
        async with trio.open_nursery() as nursery:
            zygote = Zygote(jail_required=needs_jail)
            await nursery.start(zygote.run)
            compiler = Compiler(zygote, directory=Path(directory), key=os.urandom(KEY_BYTES))
            try:
                compiled = await compiler.compiled(path)
            except InvalidAgent as failed:
                return failed.why
            finally:
                nursery.cancel_scope.cancel()
            compiled.close()
            if compiled.sha256 != sha256:
                raise UsageError(f"{path}: the file changed while it was being read")
            return None


@dataclass(frozen=True, slots=True)
class Allowed:
    """A host function that an agent imports, and whether its configuration lets it be called."""

    function: str
    capability: str | None
    granted: bool
    covers: tuple[str, ...] = ()
    approval: str = ""
    rate: str = ""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of checking whether a node would run a WebAssembly component.

    `refusals` lists the reasons why it would not. If the component was checked against the settings
    of an `agent`, `functions` shows which of its imports that agent may call.
    """

    refusals: tuple[str, ...]
    is_quick: bool  # True if only the imports were checked, without compiling
    agent: str | None = None
    functions: tuple[Allowed, ...] = ()
    budget: str = ""
    notes: tuple[str, ...] = ()

    def facts(self) -> dict[str, Any]:
        facts: dict[str, Any] = {
            "accepted": None if self.is_quick and not self.refusals else not self.refusals,
            "refusals": self.refusals,
        }
        if self.agent is None:
            return facts
        names = ("agent", "functions", "budget", "notes")
        return facts | {name: getattr(self, name) for name in names}


def judge(
    made: Inspected,
    config: Config | None,
    name: str | None,
    *,
    quick: bool,
    minimum: Level = "jail",
) -> Verdict:
    """Check whether a node would run the WebAssembly component `made`, and with what permissions.

    `name` selects the agent in `config` whose settings apply.

    Raises:
        UsageError: the configuration has no such agent, or has several and `name` is missing.
        JailMissing: this machine cannot compile in a jail. `quick` skips compilation.
    """
    spec = None if config is None else _spec(made.path, config, name)
    refusals = made.component.problems
    if not refusals and not quick:
        why = refusal(made.path, made.sha256, minimum)
        refusals = (why,) if why is not None else ()
    if spec is None:
        return Verdict(refusals, quick)
    if spec.wasm_cid is not None and spec.wasm_cid != made.cid:
        refusals = (*refusals, f"agent {spec.name} may only run {spec.wasm_cid} (wasm_cid)")
    return Verdict(
        refusals,
        quick,
        agent=spec.name,
        functions=tuple(_allowed(spec, function) for function in made.component.functions),
        budget=budget(spec),
        notes=_notes(spec, made),
    )


def _spec(path: Path, config: Config, name: str | None) -> AgentSpec:
    matching: Sequence[AgentSpec] = config.agents
    if name is not None:
        matching = [spec for spec in config.agents if spec.name == name]
        if not matching:
            known = ", ".join(spec.name for spec in config.agents) or "none"
            raise UsageError(f"no agent {name!r} in {config.source}; configured agents: {known}")
    elif len(matching) > 1:
        here = path.resolve()
        matching = [spec for spec in matching if Path(spec.wasm_path).resolve() == here]
    if len(matching) != 1:
        raise UsageError(
            f"could not tell which agent in {config.source} uses this component",
            hint="akshi-node agents inspect FILE.wasm -c runtime.toml --agent NAME",
        )
    return matching[0]


def _allowed(spec: AgentSpec, function: str) -> Allowed:
    known = FUNCTIONS.get(function)
    if known is None and function not in WORKER_FUNCTIONS:
        return Allowed(function, None, granted=False)
    if known is None or known.capability is None:
        return Allowed(function, None, granted=True, covers=(ALWAYS,))
    given = allowance(spec, known.capability)
    if given is None:
        return Allowed(function, known.capability, granted=False)
    return Allowed(function, known.capability, True, given.covers, given.approval, given.rate)


def _notes(spec: AgentSpec, made: Inspected) -> tuple[str, ...]:
    unused = sorted(spec.capabilities - made.component.capabilities)
    notes = [f"{name} is granted, but this component does not use it" for name in unused]
    needs_budget = {Capability.SPEND} & made.component.capabilities & spec.capabilities
    if needs_budget and spec.spend is None:
        notes.append("spend is granted, but every payment is refused without a budget")
    return tuple(notes)
