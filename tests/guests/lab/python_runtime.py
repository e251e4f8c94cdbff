"""Compile the Python runtime outside of a guest, which would need half an hour for it.

Outside, for the guest's architecture:  python_runtime.py compile FILE
In the guest:                           python_runtime.py keep FILE
"""

import lzma
import os
import platform
import sys
from pathlib import Path

from sandbox.runtimes.python.source import RUNTIME, runtime_digest

# Those of the emulated processors. A target has none of the processor that compiles.
FEATURES = {"x86_64": ("sse3", "ssse3", "sse41", "sse42", "popcnt"), "aarch64": ()}


def compile_into(path):
    import wasmtime

    from sandbox.worker.guest import WasmEngine

    def for_guest(plain=wasmtime.Config):
        configuration = plain()
        configuration.target = f"{platform.machine()}-unknown-linux-gnu"
        for name in FEATURES[platform.machine()]:
            configuration.cranelift_flag_enable(f"has_{name}")
        return configuration

    wasmtime.Config = for_guest
    engine = WasmEngine(shares_memory=True, has_threads=True)
    path.write_bytes(engine.compile(lzma.decompress(RUNTIME.read_bytes())))


def keep(path):
    from akshi_mesh.process.home import shared_cache
    from sandbox.runtimes.wasm.code_cache import KEY_BYTES, CodeCache

    cache = CodeCache(shared_cache(os.environ), bytes(KEY_BYTES))
    cache.store(runtime_digest(), path.read_bytes())


if __name__ == "__main__":
    {"compile": compile_into, "keep": keep}[sys.argv[1]](Path(sys.argv[2]))
