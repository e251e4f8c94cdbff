"""Confine the reader like a wasm worker, on hosts that cannot jail native programs.

Such a process cannot open files, so everything that it may need is imported first. It cannot run
Tesseract.
"""

import ctypes
import encodings
import os
import pkgutil
from contextlib import suppress
from importlib import import_module
from typing import Final

from sandbox.kernel import seccomp
from sandbox.reader.frames import MEMORY_BYTES
from sandbox.worker import confine

# PDFium reads files through a callback. Creating one now keeps an executable page available to
# ctypes after new ones are forbidden.
_CALLBACK: Final = ctypes.CFUNCTYPE(None)(lambda: None)


def confine_reader() -> None:
    """Preload all parsers, then confine this process. Raises `OSError`."""
    import chardet

    for name in ("cell_values", "excel", "mail", "markdown", "open_document", "pdf", "photo"):
        import_module(f"sandbox.reader.{name}")
    for package in (encodings, chardet, import_module("email")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                with suppress(ImportError):  # modules for other platforms
                    import_module(module.name)
    for sample in ("Die Gebühr beträgt".encode("cp1252"), "租金是每月".encode("gbk")):
        chardet.detect(sample)  # reads its models
    lock = confine.find()
    parent = os.getppid()
    confine.lower_priority()
    confine.drop_root()
    confine.die_with(parent)
    confine.enter_jail(lock, memory_bytes=MEMORY_BYTES, jail=confine.Jail.THREADS)
    confine.no_processes()
    if lock is not None:
        # Make other system calls fail rather than kill, because PDFium searches for fonts.
        more = [*seccomp.file_calls(lock), (seccomp.RETURN, 0, 0, seccomp.REFUSE)]
        seccomp.install(lock, seccomp.allowlist(lock, own_pid=os.getpid(), more=more))
        confine.forbid_new_code(lock)
