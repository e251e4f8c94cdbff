"""Adapt `multiprocessing` and joblib to a jail that has no Unix sockets and no process table.

The jail's `sitecustomize` calls `install` in every Python process, including spawned children and
those of environments that an earlier release installed. To keep their start fast, nothing is
imported for the sake of adapting it: an import hook adapts each module once the program loads it.

The adapters set private names. If a library renames one, the assignment has no effect, and
`make test-native-libraries` notices. Nothing here is a guard, because the kernel enforces the jail.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import PathFinder, SourceFileLoader

TYPE_CHECKING = False  # importing `typing` would take longer than all the rest
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from importlib.machinery import ModuleSpec
    from typing import Any

_OURS = os.path.dirname(__file__)  # noqa: PTH120 - pathlib is slow to import
_REFUSED_SOCKET = (
    b"akshi: the jail refused a Unix socket; use multiprocessing's start method 'spawn' instead "
    b"of 'forkserver', and num_workers=0 in PyTorch's DataLoader\n"
)


def install() -> None:
    """Adapt the modules that `.pth` files have already imported, and the others on import."""
    for name, adapt in _ADAPTERS.items():
        if name in sys.modules:
            adapt(sys.modules[name])
    # Other import hooks keep their precedence.
    finders: list[Any] = sys.meta_path
    finders.insert(finders.index(PathFinder), _AdaptingFinder)


class _AdaptingFinder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: Any = None) -> ModuleSpec | None:
        if name == "sitecustomize":
            return _own_sitecustomize()
        if name not in _ADAPTERS:
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _AdaptingLoader(name, spec.loader.path)
        return spec


class _AdaptingLoader(SourceFileLoader):
    def exec_module(self, module: Any) -> None:
        super().exec_module(module)
        _ADAPTERS[self.name](module)


def _own_sitecustomize() -> ModuleSpec:
    """Find the module that ours hides. `site` ignores the error if there is none."""
    spec = PathFinder.find_spec("sitecustomize", [path for path in sys.path if path != _OURS])
    if spec is None:
        raise ModuleNotFoundError("No module named 'sitecustomize'", name="sitecustomize")
    return spec


def _explain_refused_sockets(socket: Any) -> None:
    """Log the first refused Unix socket, because a pool's threads swallow the error and hang."""
    from functools import wraps

    create = socket.socket.__init__
    is_logged = False

    @wraps(create)
    def create_or_explain(self: Any, family: int = -1, *args: Any, **kwargs: Any) -> None:
        nonlocal is_logged
        try:
            create(self, family, *args, **kwargs)
        except PermissionError:
            if family == socket.AF_UNIX and not is_logged:
                is_logged = True
                os.write(2, _REFUSED_SOCKET)
            raise

    socket.socket.__init__ = create_or_explain


def _replace_forkserver(context: Any) -> None:
    default = context._default_context
    if default._default_context.get_start_method() == "forkserver":
        default._default_context = default.get_context("spawn")


def _use_loopback(connection: Any) -> None:
    """Make managers listen on the jail's private loopback interface.

    The protocol often writes twice before it reads, which Nagle's algorithm delays by 40 ms.
    """
    import socket

    connection.default_family = "AF_INET"
    connect = connection.SocketClient
    accept = connection.SocketListener.accept

    def without_delay(link: Any) -> Any:
        with socket.socket(fileno=os.dup(link.fileno())) as duplicate:
            duplicate.setblocking(True)  # a default timeout would make `link` non-blocking too
            duplicate.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        return link

    connection.SocketClient = lambda address: without_delay(connect(address))
    connection.SocketListener.accept = lambda listener: without_delay(accept(listener))


def _keep_descriptors_off_loopback(resource_sharer: Any) -> None:
    """Fail in the sender, with the log line. TCP would silently drop the descriptors."""
    import socket

    resource_sharer._ResourceSharer._start = lambda _sharer: socket.socket(socket.AF_UNIX)


def _skip_leak_check(process_executor: Any) -> None:
    """Keep loky's workers from asking psutil for their own size, which raises without /proc."""
    process_executor._USE_PSUTIL = False


def _kill_workers_directly(utils: Any) -> None:
    """Keep loky from listing a worker's children. psutil would report the worker as gone."""
    utils.psutil = None
    if hasattr(utils, "_kill"):
        utils._posix_recursive_kill = utils._kill


_ADAPTERS: dict[str, Callable[[Any], None]] = {
    "socket": _explain_refused_sockets,
    "multiprocessing.context": _replace_forkserver,
    "multiprocessing.connection": _use_loopback,
    "multiprocessing.resource_sharer": _keep_descriptors_off_loopback,
    "loky.process_executor": _skip_leak_check,
    "loky.backend.utils": _kill_workers_directly,
    "joblib.externals.loky.process_executor": _skip_leak_check,
    "joblib.externals.loky.backend.utils": _kill_workers_directly,
}
