"""A small component with the shape of the Python runtime, for tests of snapshots."""

import ctypes

import wasmtime
from wasmtime import component

from sandbox.kernel import seccomp
from sandbox.worker.core_state import CoreState
from sandbox.worker.guest import WasmEngine
from sandbox.worker.snapshot import GuestSnapshot

# It has as many instances as the Python runtime, and two memories unless a test removes one.
COMPONENT = """(component
  (core module $adapter (memory (export "memory") 1))
  (core module $main
    (memory (export "memory") 20)
    (data (i32.const 70000) "from the file")
    (global (export "first") (mut i32) (i32.const 1))
    (global (export "constant") i32 (i32.const 2))
    (global $last (export "last") (mut i32) (i32.const 3))
    (func (export "set") (global.set $last (i32.const 4)))
    (func (export "store") (param i32 i64) (i64.store (local.get 0) (local.get 1)))
    (func (export "fill") (param i32 i32)
      (memory.fill (local.get 0) (i32.const 7) (local.get 1)))
    (func (export "overrun") (i32.store offset=8 (i32.const 1310716) (i32.const 1)))
    (func (export "grow") (drop (memory.grow (i32.const 1)))))
  (core module $empty)
  (core instance (instantiate $adapter))
  (core instance $main (instantiate $main))
  EMPTY
  (func (export "set") (canon lift (core func $main "set")))
  (func (export "store") (param "at" u32) (param "word" u64) (canon lift (core func $main "store")))
  (func (export "fill") (param "at" u32) (param "size" u32) (canon lift (core func $main "fill")))
  (func (export "overrun") (canon lift (core func $main "overrun")))
  (func (export "grow") (canon lift (core func $main "grow"))))
""".replace("EMPTY", 14 * "(core instance (instantiate $empty))")


class Guest:
    def __init__(self, text=COMPONENT):
        engine = WasmEngine(shares_memory=True).engine
        self.store = wasmtime.Store(engine)
        self.store.set_fuel(1_000_000_000)
        compiled = component.Component(engine, wasmtime.wat2wasm(text))
        self.instance = component.Linker(engine).instantiate(self.store, compiled)
        self.state = CoreState(self.store, self.instance.get_func(self.store, "set"))

    def call(self, name, *arguments):
        self.instance.get_func(self.store, name)(self.store, *arguments)

    def scribble(self, chance):
        for memory in self.state.memories():
            for address in (memory[0], memory[-1], *chance.sample(memory, chance.randrange(80))):
                ctypes.memset(address, chance.randrange(256), 1)

    def contents(self):
        return [ctypes.string_at(memory.start, len(memory)) for memory in self.state.memories()]


def snapshot_of(guest):
    snapshot = GuestSnapshot(seccomp.table())
    snapshot.take(guest.state)
    snapshot.seal()
    return snapshot
