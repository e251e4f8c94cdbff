"""Run an agent's component under wasmtime with a host made of plain functions.

A handler is named `interface.function`, as in the WIT. Its return value is the result, and a
`Refusal` that it raises is the fault. An interface without a handler is not granted. Python
exceptions never pass through wasm: they are stored and raised afterward.
"""

import json
import platform
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path

from wasmtime import Config, Engine, Store, _ffi
from wasmtime.component import Component, Linker, Record, Variant

from sandbox.hostcall import FUNCTIONS, WORKER_FUNCTIONS

ROOT = Path(__file__).parent.parent.parent
EXAMPLES = ROOT / "examples" / "agents"
HOSTILE = Path(__file__).parent

MEMORY_BYTES = 16 << 20
FUEL = 10_000_000_000  # the node's default
WINCH = 2  # the C API's number for the baseline compiler, which `Config.strategy` does not offer

Argument = str | int
Handler = Callable[..., str]


class Refusal(Exception):
    """Raised by a handler to return a fault to the guest."""

    def __init__(self, code: str, why: str) -> None:
        super().__init__(f"{code}: {why}")
        self.code = code
        self.why = why


class AgentFailed(Exception):
    """The agent returned err; the message is its reason."""


@dataclass
class Host:
    """The host side of the sandbox boundary, which records the calls that it receives."""

    handlers: Mapping[str, Handler] = field(default_factory=dict)
    fuel: int = FUEL
    memory_bytes: int = MEMORY_BYTES
    calls: list[tuple[str, tuple[Argument, ...]]] = field(default_factory=list)
    failure: BaseException | None = None

    def run(self, component: Agent, *texts: str, sender: str = "did:key:zTest") -> list[str]:
        """Send a message with these text parts, and return the text parts of the result."""
        parts = json.loads(self.run_task(component, task_json(*texts, sender=sender)))
        return [part["text"] for part in parts]

    def run_task(self, component: Agent, task: str) -> str:
        """Return the result of `run` for a raw task. Raises `AgentFailed` if it is an err."""
        store = Store(component.engine)
        store.set_fuel(self.fuel)
        store.set_limits(memory_size=self.memory_bytes)
        linker = Linker(component.engine)
        with linker.root() as root:
            for interface, functions in groupby(sorted(FUNCTIONS | WORKER_FUNCTIONS), _interface):
                with root.add_instance(f"akshi:agent/{interface}@0.1.0") as instance:
                    for name in functions:
                        instance.add_func(name.partition(".")[2], self._import(store, name))
        instance = linker.instantiate(store, component.component)
        run = instance.get_func(store, "run")
        assert run is not None
        try:
            result = run(store, task)
        finally:
            if self.failure:
                raise self.failure
        run.post_return(store)
        assert isinstance(result, Variant)
        assert isinstance(result.payload, str)
        if result.tag == "err":
            raise AgentFailed(result.payload)
        return result.payload

    def _import(self, store: Store, name: str) -> Callable[..., str | Record]:
        def answer(_: object, *arguments: Argument) -> str | Record:
            self.calls.append((name, arguments))
            try:
                handler = self.handlers.get(name)
                if handler is None:
                    raise Refusal("capability-denied", f"{name} was not granted")
                return handler(*arguments)
            except Refusal as refusal:
                record = Record()
                record.__dict__.update(code=refusal.code, why=refusal.why)
                return record
            except BaseException as failure:
                self.failure = failure
                store.set_fuel(0)
                return ""

        return answer


class Agent:
    """A compiled component. Compiling is expensive, so tests share it."""

    def __init__(self, path: Path, *, is_fast: bool = True) -> None:
        config = Config()
        config.consume_fuel = True
        config.cranelift_opt_level = "speed" if is_fast else "none"
        if not is_fast and platform.machine() == "x86_64":  # Winch is incomplete elsewhere
            _ffi.wasmtime_config_strategy_set(config.ptr(), WINCH)
        self.engine = Engine(config)
        self.component = Component(self.engine, path.read_bytes())

    @classmethod
    def example(cls, name: str) -> Agent:
        return cls(EXAMPLES / f"{name}.wasm")


Examples = dict[str, Agent]


def _interface(function: str) -> str:
    return function.partition(".")[0]


def task_json(*texts: str, sender: str = "did:key:zTest") -> str:
    return json.dumps(
        {
            "id": "00" * 32,
            "from": sender,
            "message": {
                "messageId": "m-1",
                "role": "ROLE_USER",
                "parts": [{"text": text} for text in texts],
            },
        },
        ensure_ascii=False,
    )
