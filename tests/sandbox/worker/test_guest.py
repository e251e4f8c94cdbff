"""How trapped and finished guests are handled."""

import pytest
import wasmtime
from wasmtime import WasmtimeError, component

from sandbox.hostcall import AttemptLimits, Faulted, FaultKind, GuestReturned
from sandbox.worker.calls import GuestCalls
from sandbox.worker.guest import GuestRun, WasmEngine, _fault
from tests.sandbox.worker.in_process import Node

TRAP = """(component
  (core module $agent
    (func {inner} (unreachable))
    (func $answer (export "run") (call 0)))
  (core instance $i (instantiate $agent))
  (func (export "run") (canon lift (core func $i "run"))))"""


@pytest.mark.parametrize(
    ("inner", "where"),
    [("$divide", "agent!divide, called by agent!answer"), ("", "agent!answer")],
    ids=["named", "without a name"],
)
def test_a_trap_names_its_functions(inner: str, where: str) -> None:
    engine = wasmtime.Engine()
    store = wasmtime.Store(engine)
    trapping = component.Component(engine, TRAP.format(inner=inner))
    run = component.Linker(engine).instantiate(store, trapping).get_func(store, "run")
    assert run is not None
    with pytest.raises(WasmtimeError) as trapped:
        run(store)
    why = f"wasm `unreachable` instruction executed in {where}"
    assert _fault(trapped.value, fuel_left=1) == Faulted(FaultKind.TRAP, why)


def test_guest_cannot_make_host_calls_after_ending_its_task() -> None:
    """It may still run until its next branch, because fuel is only checked there."""
    node = Node()
    attempt = GuestRun(WasmEngine(), GuestCalls(node, ""), AttemptLimits(fuel=1_000))
    assert attempt.call("end.answer", ("[]",)) == ""
    for name, arguments in (("journal.append", ("tag", "text")), ("end.fail", ("no",))):
        refused = attempt.call(name, arguments)
        assert getattr(refused, "code", None) == "cancelled"
    assert node.calls == []
    assert attempt.ended == GuestReturned(ok=True, text="[]", fuel_used=0)
    assert attempt.store.get_fuel() == 0
