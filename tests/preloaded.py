"""Do once, in the fork server, what each node would do at its start with the same result.

This halves the CPU time of a short test. A plain `NodeProcess` takes none of these shortcuts.
"""

import functools
import os
from importlib import import_module, metadata
from pathlib import Path

from akshi_mesh.program.run import lean_imports
from tests.akshi_mesh.features.backups import packer_relay
from tests.build_cache import cached

ROOT = Path(__file__).parents[1]

# The modules that a node imports later than `akshi_mesh.node`.
LATE_MODULES = (
    *(f"akshi_mesh.assistant.memory.{name}" for name in ("adding", "hidden_facts", "history")),
    *(f"akshi_mesh.assistant.memory.{name}" for name in ("offers", "port", "recall")),
    *(f"akshi_mesh.features.journal.{name}" for name in ("device_shares", "erasing", "following")),
    *(
        f"akshi_mesh.features.journal.{name}"
        for name in ("decisions", "gaps", "purging", "retention")
    ),
    "akshi_mesh.assistant.ports",
    "akshi_mesh.process.passphrase",
    "akshi_mesh.features.agents.changes.grant_warnings",
    "akshi_mesh.features.agents.changes.preview",
    "akshi_mesh.process.logs",
    "akshi_mesh.transport.nats_bridge",
    "encodings.idna",
    "encodings.utf_8_sig",
    "importlib.resources.readers",
    "sandbox.builtin.documents.query",
)


def load_node() -> None:
    """Import a node's modules, and fill the caches of the functions that inspect this machine."""
    metadata.version = functools.cache(metadata.version)
    with lean_imports("rich", "h2"):
        for name in ("akshi_mesh.node", *LATE_MODULES):
            import_module(name)
        from akshi_mesh.feature import each

        list(each("operations"))
        packer_relay.install()
    from sandbox.advisories.engine import installed_engine
    from sandbox.runtimes.python.source import shared_digest
    from sandbox.runtimes.wasm import code_cache

    metadata.version("akshi-mesh")
    shared_digest()
    code_cache.engine_id()
    installed_engine()
    _keep_compiled_templates()


def _keep_compiled_templates() -> None:
    """Let all dashboards share their templates' bytecode. Jinja notices a changed template."""
    import jinja2

    settings = (ROOT / "akshi_mesh/gateways/dashboard/view.py").read_bytes()
    folder = cached("templates", [str(ROOT), jinja2.__version__, settings], lambda _: None)
    jinja2.Environment.__init__ = functools.partialmethod(
        jinja2.Environment.__init__, bytecode_cache=jinja2.FileSystemBytecodeCache(str(folder))
    )


class SharedWork:
    """The result of the jail probe, and the verified machine code of the Python runtime."""

    def __init__(self) -> None:
        from akshi_mesh.process.home import shared_cache
        from sandbox.runtimes.memfile import Memfile
        from sandbox.runtimes.native.program import probe
        from sandbox.runtimes.python.source import runtime_digest
        from sandbox.runtimes.wasm.code_cache import KEY_BYTES, CodeCache

        self._jail = probe()
        self._cache_path = shared_cache(os.environ)
        code = CodeCache(self._cache_path, bytes(KEY_BYTES)).load(runtime_digest())
        self._runtimes = {runtime_digest(): Memfile(code)} if code else {}

    def use_probe(self) -> None:
        from sandbox.runtimes import scan

        if self._jail.is_known:
            scan.probe = lambda: self._jail

    def use_runtime(self) -> None:
        """Give this fork's node the runtime, unless its test has chosen another cache."""
        from akshi_mesh.process.home import shared_cache
        from sandbox.runtimes.wasm.compiler import Compiler

        if shared_cache(os.environ) != self._cache_path:
            return
        python_runtime = Compiler._python_runtime

        async def preloaded_runtime(compiler, runtime, **options):
            compiler._runtimes.update(self._runtimes)
            return await python_runtime(compiler, runtime, **options)

        Compiler._python_runtime = preloaded_runtime
