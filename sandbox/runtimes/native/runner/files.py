"""The files that the node creates in a runner's jail: the SDK, the runner and CPU information."""

from collections import defaultdict
from contextlib import suppress
from importlib import resources
from pathlib import Path
from typing import Final

from sandbox.hostcall import FUNCTIONS, WORKER_FUNCTIONS
from sandbox.runtimes.python.source import SDK, guest_sdk_files

# The runner shares the codec of WebAssembly workers, so that both tiers refuse the same arguments.
# The copies move into a private package, as an agent may have its own `sandbox` or `identity`.
_PRIVATE: Final = "_akshi"
_RUNNER: Final = "sandbox.runtimes.native.in_jail.runner"
_COPIED: Final = (
    *("identity.errors", "identity.strict_json", "sandbox.errors", "sandbox.hostcall"),
    *("sandbox.formats.guest_json", "sandbox.formats.json_cbor"),
    "sandbox.runtimes.native.write_hints",
    *(f"{_RUNNER}.frames", f"{_RUNNER}.calls", f"{_RUNNER}.library_hints", f"{_RUNNER}.main"),
    *(f"{_RUNNER}.own_project", f"{_RUNNER}.idleness", f"{_RUNNER}.replayed_output"),
    f"{_RUNNER}.unwinding",
)
_PLACEHOLDERS: Final = {  # for names that the codec imports, but only the node uses
    f"{_PRIVATE}/__init__.py": "",
    f"{_PRIVATE}/identity/__init__.py": "",
    f"{_PRIVATE}/sandbox/formats/original.py": "class Original: ...",
}
# -P keeps the agent's folder off the path until the runner has imported its own modules.
ARGUMENTS: Final = ("-P", "-c", f"from {_PRIVATE}.{_RUNNER}.main import main; main()")
_CPU_FILES: Final = (
    "/proc/cpuinfo",
    *(
        f"/sys/devices/system/cpu/{name}"
        for name in ("possible", "present", "online", "kernel_max")
    ),
)


def runner_files(folder: str) -> dict[str, str]:
    """Return the text of each file by its path, with the modules in `folder`. This blocks."""
    modules = guest_sdk_files() | _bindings() | _PLACEHOLDERS
    for module in _COPIED:
        path = f"{module.replace('.', '/')}.py"
        text = (SDK.parents[2] / path).read_text("utf-8")
        for package in ("identity", "sandbox"):
            text = text.replace(f"\nfrom {package}", f"\nfrom {_PRIVATE}.{package}")
        text = text.replace(" import tomli\n", f" from {_PRIVATE} import tomli\n")
        modules[f"{_PRIVATE}/{path}"] = text
    for file in resources.files("tomli").iterdir():  # the agent's `tomllib` may lack TOML 1.1
        if file.name.endswith(".py"):
            modules[f"{_PRIVATE}/tomli/{file.name}"] = file.read_text("utf-8")
    files = {f"{folder}/{path}": text for path, text in modules.items()}
    for path in _CPU_FILES:  # onnxruntime and PyTorch choose their kernels by these
        with suppress(OSError), Path(path).open(encoding="utf-8", errors="replace") as lines:
            files[path] = "".join(line for line in lines if not line.startswith("Serial"))
    return files


def _bindings() -> dict[str, str]:
    """Return the modules that componentize-py provides in WebAssembly.

    They are files so that a spawned child process can import the agent too.
    """
    header = f"from {_PRIVATE}.{_RUNNER}.calls import Err, call\n"
    files = defaultdict(
        lambda: header, {"componentize_py_types.py": header, "wit_world/__init__.py": ""}
    )
    for function in (*FUNCTIONS, *WORKER_FUNCTIONS):
        interface, name = function.replace("-", "_").split(".")
        files[f"wit_world/imports/{interface}.py"] += (
            f"def {name}(*a): return call({function!r}, *a)\n"
        )
    return dict(files)
