"""Tell the worker which module is being imported: it names the one that makes a host call."""

from importlib.machinery import ModuleSpec

from wit_world.imports import task as _task

_LEVEL = "akshi:import"  # the worker keeps such lines to itself
_running = [""]


class _WatchedSpec(ModuleSpec):
    """`importlib` sets `_initializing` around a module's code. This adds no frame to tracebacks."""

    @property
    def _initializing(self) -> bool:
        return self.name in _running

    @_initializing.setter
    def _initializing(self, is_running: bool) -> None:
        if is_running:
            _running.append(self.name)
        elif self.name in _running:
            _running.remove(self.name)
        _task.log(_LEVEL, _running[-1])


def watch(finder) -> None:
    """Watch the modules that `finder` finds, until `stop`."""
    find_spec = finder.find_spec

    def find(name, path=None, target=None):
        spec = find_spec(name, path, target)
        if spec is not None and name in finder.index:
            spec.__class__ = _WatchedSpec
        return spec

    finder.find_spec = find


def stop(finder) -> None:
    del finder.find_spec


def failed(name: str) -> None:
    """Leave the import of `name` unfinished in the worker's view, so that the node asks why."""
    _task.log(_LEVEL, name)
