"""The part of the Python runtime that is built into its component.

An agent's modules, the SDK among them, come as data; nothing is built for them.
There are three orders, each a line of text:

    compile JSON          {"main": name, "modules": {name: [is_package, path, source]}}
                          answers a bundle: the same with compiled code, as one line
    run BUNDLE ⏎ MORE     answers what `akshi_main.run` of the bundle answers
    task                  follows `run`, and answers what `akshi_main.run_task` answers

`run` makes no host call before `akshi_main` does, and leaves the key for hashes to it.
"""

import base64
import gc
import importlib
import importlib.abc
import importlib.util
import json
import marshal
import os
import random
import sys
import traceback
import zlib

import wit_world
from componentize_py_types import Err

# Loaded now, so that no agent pays for them.
LOADED = """
    annotationlib argparse ast asyncio binascii calendar cmath codecs collections concurrent.futures
    configparser contextlib copy csv dataclasses datetime decimal difflib email.message email.parser
    email.utils encodings.ascii encodings.idna encodings.latin_1 enum fnmatch fractions functools
    getpass glob graphlib gzip hashlib heapq hmac html.parser http.client http.cookiejar inspect
    ipaddress itertools linecache locale logging math mimetypes netrc numbers operator pathlib
    pickle platform posixpath pprint queue random re sched secrets selectors shlex shutil signal
    socket sqlite3 statistics string struct subprocess tempfile textwrap threading time tomllib
    types typing unicodedata urllib.parse urllib.request uuid warnings weakref xml.etree.ElementTree
    zipfile zoneinfo _colorize tomllib._re
    wit_world.imports.a2a wit_world.imports.database wit_world.imports.filesystem
    wit_world.imports.http_fetch wit_world.imports.inference wit_world.imports.journal
    wit_world.imports.mcp wit_world.imports.random_stream wit_world.imports.spend
    wit_world.imports.task
"""
sys.path.insert(0, os.path.dirname(__file__))  # our `ssl`: that of the library needs OpenSSL
for module in LOADED.split():
    importlib.import_module(module)


def _read_library() -> "dict[str, tuple[bool, bytes]]":
    with open(os.path.join(os.path.dirname(__file__), "library.bin"), "rb") as file:
        return marshal.loads(file.read())


class Modules(importlib.abc.MetaPathFinder, importlib.abc.InspectLoader):
    """Finds the modules of the current bundle first, then those of the standard library."""

    library = _read_library()

    def __init__(self) -> None:
        self.index: dict[str, tuple[bool, str, slice, slice]] = {}
        self.text = ""

    def use(self, text: str, index: dict[str, tuple[bool, str, int, int, int]], start: int) -> None:
        """Find the modules of `index` from now on: their code and source are parts of `text`.

        Parts that nobody imports are never decoded, so a large library costs little.
        """
        self.text = text
        self.index = {
            name: (is_package, file, slice(start + a, start + b), slice(start + b, start + c))
            for name, (is_package, file, a, b, c) in index.items()
        }
        # There are no files to look for.
        sys.meta_path[:] = [self, *(f for f in sys.meta_path if "PathFinder" not in repr(f))]

    def find_spec(self, name, _path=None, _target=None):
        if name in self.index:
            is_package, file, _, _ = self.index[name]
            spec = importlib.util.spec_from_loader(name, self, origin=file, is_package=is_package)
            spec.has_location = True
            return spec
        if name in self.library:
            is_package = self.library[name][0]
            return importlib.util.spec_from_loader(name, self, is_package=is_package)
        return None

    def is_package(self, name):
        return (self.index if name in self.index else self.library)[name][0]

    def get_source(self, name):
        if name not in self.index:
            return None
        return zlib.decompress(base64.b64decode(self.text[self.index[name][3]])).decode()

    def get_code(self, name):
        if name not in self.index:
            return marshal.loads(zlib.decompress(self.library[name][1]))
        _, file, code, _ = self.index[name]
        if code.start == code.stop:  # it could not be compiled; whoever imports it gets the error
            return compiled(self.get_source(name), file)
        data = base64.b64decode(self.text[code])
        return marshal.loads(zlib.decompress(data) if data[:1] == ZLIB else data)


ZLIB = b"\x78"  # begins compressed code
SMALL = 1 << 20  # characters of source that are worth no time for their compression


def compiled(source: str, file: str) -> object:
    return compile(source, file, "exec", dont_inherit=True)


def bundle(order: str) -> str:
    """Compile the modules of an order. Only an error in the main one is refused here."""
    wanted = json.loads(order)
    modules = wanted["modules"].items()
    is_small = sum(len(source) for _, (_, _, source) in modules) < SMALL
    index, parts, at = {}, [], 0
    for name, (is_package, file, source) in modules:
        try:
            code = marshal.dumps(compiled(source, file))
            code = base64.b64encode(code if is_small else zlib.compress(code)).decode()
        except (SyntaxError, ValueError) as mistake:
            if name == wanted["main"]:
                raise Err("".join(traceback.format_exception_only(mistake)).rstrip()) from None
            code = ""
        text = base64.b64encode(zlib.compress(source.encode())).decode()
        index[name] = is_package, file, at, at + len(code), at + len(code) + len(text)
        parts += code, text
        at += len(code) + len(text)
    body = "".join(parts)
    MODULES.use(body, index, 0)
    prepared = importlib.import_module("akshi_main").prepared()
    head = base64.b64encode(marshal.dumps((wanted["main"], index, prepared))).decode()
    return f"{head} {body}"


MODULES = Modules()
# componentize-py keeps this function, and calls it before `run`: that would be a host call.
_seed, random.seed = random.seed, lambda: None
# What is there now never becomes garbage, and looking at it would copy its pages for each task.
gc.collect()
gc.freeze()
akshi_hash = importlib.import_module("akshi_hash")  # last: it looks at all strings that are there


@wit_world.guest
class WitWorld:
    """What the component exports."""

    def run(self, order: str) -> str:
        if order == "task":
            return sys.modules["akshi_main"].run_task()
        random.seed = _seed
        if order.startswith("compile "):
            akshi_hash.begin(os.urandom(24))
            return bundle(order[8:])
        head, body, end = 4, order.index(" ", 4) + 1, order.index("\n")
        _, index, prepared = marshal.loads(base64.b64decode(order[head : body - 1]))
        MODULES.use(order, index, body)
        return importlib.import_module("akshi_main").run(order, end + 1, prepared)
