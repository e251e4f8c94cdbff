"""Keeps the modules of `assistant/documents/notes/` importable by their paths in release 0.7."""

from pathlib import Path

# With a `__path__`, Python treats this module as a package, and finds its submodules there.
__path__ = [str(Path(__file__).parents[2] / "assistant" / "documents" / "notes")]
