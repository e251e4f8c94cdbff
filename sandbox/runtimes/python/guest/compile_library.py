"""Compile the standard library of this Python into one file, `library.bin`.

The first of two builds runs this. The second one only reads the result: compiling would leave its
litter in the memory that every agent starts with.
"""

import marshal
import os
import zlib

import wit_world

LIBRARY = "/python"
# Parts that need files, threads, processes or a screen, and those for building Python itself.
UNUSED = {
    *("config-3.15-wasm32-wasi", "ctypes", "curses", "dbm", "ensurepip", "idlelib"),
    *("multiprocessing", "pydoc_data", "site-packages", "tkinter", "turtledemo", "venv"),
    *("__hello__.py", "__phello__", "__pycache__", "antigravity.py", "this.py", "turtle.py"),
}


def sources(folder: str, package: str = "") -> "list[tuple[str, str, bool]]":
    """Return the modules below `folder`: name, path, and whether it is a package."""
    found = []
    for name in sorted(os.listdir(folder)):
        path = f"{folder}/{name}"
        if name in UNUSED or not name.isascii():
            continue
        if name == "__init__.py":
            found.append((package.rstrip("."), path, True))
        elif name.endswith(".py"):
            found.append((package + name[:-3], path, False))
        elif "." not in name and os.path.isdir(path):
            found += sources(path, f"{package}{name}.")
    return found


def compiled(name: str, path: str) -> bytes:
    """Return the code of a module. Its lines are kept, its text is not."""
    with open(path, "rb") as file:
        code = compile(file.read(), f"<python>/{name}", "exec", dont_inherit=True, optimize=0)
    return zlib.compress(marshal.dumps(code), 9)


modules = {name: (is_package, compiled(name, path)) for name, path, is_package in sources(LIBRARY)}
with open(os.path.join(os.path.dirname(__file__), "library.bin"), "wb") as out:
    out.write(marshal.dumps(modules))


@wit_world.guest
class WitWorld:
    def run(self, task: str) -> str:
        return task
