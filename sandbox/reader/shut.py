"""Jail the reader as a worker is jailed, on a machine that cannot jail native programs.

Such a process opens no file, so all that it may need is loaded first. It cannot run tesseract.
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

# PDFium calls back for the blocks of a file. This keeps a page on which ctypes can build that call.
_CALLBACK: Final = ctypes.CFUNCTYPE(None)(lambda: None)


def shut() -> None:
    """Load all readers, and close the jail. Raises OSError."""
    import chardet

    for name in ("excel", "mail", "markdown", "open_document", "pdf"):
        import_module(f"sandbox.reader.{name}")
    for package in (encodings, chardet, import_module("email")):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                with suppress(ImportError):  # of another system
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
        # Other calls fail, and do not kill: PDFium looks for fonts.
        more = [*seccomp.file_calls(lock), (seccomp.RETURN, 0, 0, seccomp.REFUSE)]
        seccomp.install(lock, seccomp.allowlist(lock, own_pid=os.getpid(), more=more))
        confine.forbid_new_code(lock)
