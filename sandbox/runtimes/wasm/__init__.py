"""Tier 1: agents that are WebAssembly components. Start with `WasmRuntime` in `runtime.py`.

The node process never loads wasmtime. It asks the zygote (`zygote.py`) for a jailed process to
compile a component (`compiler.py`), and for jailed workers to run it. The code of those processes
is in `sandbox/worker/`.
"""
