"""The settings of wasmtime, as data: the node needs their hash without loading wasmtime."""

import re
from collections.abc import Collection
from pathlib import Path
from typing import Final, NamedTuple

INTERFACE_VERSION: Final = "0.1.0"  # of package akshi:agent, sandbox/wit/akshi.wit
# The adapters that are composed with components that import WASI.
WASI_PARTS: Final = Path(__file__).parents[1] / "wasi"
WASI_MODULE_MARK: Final = b"a program takes this place"  # in module.wasm

# Attributes of wasmtime.Config, for the compile process and the workers.
ENGINE: Final[tuple[tuple[str, bool | int], ...]] = (
    ("consume_fuel", True),
    # An instance then needs 2.2 MiB of address space instead of 4,160 (measured).
    ("memory_reservation", 1 << 20),
    ("memory_reservation_for_growth", 1 << 20),
    ("memory_guard_size", 64 << 10),
    # Copy-on-write images of memory need memfd_create, which the jail forbids.
    ("memory_init_cow", False),
    # A jailed process has one thread.
    ("parallel_compilation", False),
    ("wasm_threads", False),
    ("shared_memory", False),
    ("wasm_memory64", False),
    # No supported toolchain emits these by default, and many advisories of wasmtime need them.
    ("wasm_gc", False),
    ("wasm_exceptions", False),
    ("wasm_function_references", False),
    ("gc_support", False),  # the collector itself, which `externref` also needs
    # The bits of a NaN differ between machines, but results must not.
    ("cranelift_nan_canonicalization", True),
    ("wasm_relaxed_simd_deterministic", True),
    ("max_wasm_stack", 512 << 10),
)

# Wasmtime copies a memory whenever it outgrows its reserved address space. That is too slow for a
# memory above this size, so its worker reserves the whole limit. The machine code is the same.
SMALL_MEMORY_BYTES: Final = 64 << 20

RUNTIME_MEMORIES: Final = 2  # of the Python runtime: the interpreter's and the WASI adapter's

# Limits for compiling a Python agent's modules. CPU time is limited separately.
BUNDLE_FUEL = 1 << 62
BUNDLE_MEMORY_BYTES = 512 << 20

# CPU time, so that a compilation may take longer on a busy machine. The slowest toolchain needs 17
# s on a server's core (measured); a single-board computer may be twenty times slower.
COMPILE_CPU_S_MAX = 600


class OptionalFeature(NamedTuple):
    """A WebAssembly feature that is disabled by default, and that an owner may enable."""

    name: str  # as listed in an agent's `wasm_features`
    title: str
    words: re.Pattern[str]  # matches wasmtime's error message
    settings: tuple[str, ...]  # the `ENGINE` settings that it needs

    @property
    def error_message(self) -> str:
        """The error for a component that uses this feature while it is disabled."""
        return (
            f"the component uses WebAssembly's {self.title}, which is off; "
            f'add "{self.name}" to wasm_features in its [[agents]], or build it without'
        )


FEATURES: Final = (
    OptionalFeature(
        "exceptions",
        "exception handling",
        re.compile(r"\bexceptions?\b|legacy_exceptions"),
        ("wasm_exceptions", "gc_support"),
    ),
    OptionalFeature(
        "function-references",
        "typed function references",
        re.compile(r"\bfunction references\b"),
        ("wasm_function_references",),
    ),
    OptionalFeature(
        "gc",
        "garbage collection (GC or externref)",
        re.compile(r"\bgc\b"),
        ("wasm_gc", "wasm_function_references", "gc_support"),
    ),
)


def engine_with(features: Collection[str]) -> dict[str, bool | int]:
    """Return the settings of `ENGINE`, with these features switched on."""
    needed = (name for feature in FEATURES if feature.name in features for name in feature.settings)
    return dict(ENGINE) | dict.fromkeys(needed, True)


def bits_of(features: Collection[str]) -> int:
    """Encode feature names as a bitmask, for a request to the zygote."""
    return sum(1 << at for at, feature in enumerate(FEATURES) if feature.name in features)


def features_of(bits: int) -> frozenset[str]:
    """Decode a bitmask from `bits_of` into feature names."""
    return frozenset(feature.name for at, feature in enumerate(FEATURES) if bits >> at & 1)


def unsupported_feature(refusal: str, features: Collection[str] = ()) -> str | None:
    """Explain wasmtime's error `refusal` if a disabled feature caused it, else return None."""
    if "`" in refusal.replace("`gc` proposal", ""):  # it quotes a name that the author chose
        return None
    for feature in FEATURES:
        if feature.name not in features and feature.words.search(refusal):
            return feature.error_message
    return None


def feature_named_in(message: str) -> frozenset[str]:
    """Return the names of the WebAssembly features that the error `message` reports as disabled."""
    return frozenset(feature.name for feature in FEATURES if feature.error_message in message)
