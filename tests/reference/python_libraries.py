"""Generate the list of importable Python libraries, using the real runtime.

To regenerate the page's two tables, run `python -m tests.reference.python_libraries`. This
needs a package index.
"""

import tempfile
from collections.abc import Iterable
from pathlib import Path

from akshi_mesh.authoring.libraries import resolve, try_imports, unpack
from akshi_mesh.errors import UsageError

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "libraries.md"
STANDARD = "### Standard library\n"
LIBRARIES = "### Common packages\n"
# Each requirement, with the statement that imports it.
WANTED = {
    "aiohttp": "import aiohttp",
    "attrs": "import attrs",
    "beautifulsoup4": "from bs4 import BeautifulSoup",
    "cryptography": "from cryptography.fernet import Fernet",
    "feedparser": "import feedparser",
    "httpx": "import httpx",
    "icalendar": "import icalendar",
    "jinja2": "import jinja2",
    "lxml": "from lxml import etree",
    "markdown": "import markdown",
    "networkx": "import networkx",
    "numpy": "import numpy",
    "openai": "import openai",
    "openpyxl": "import openpyxl",
    "pillow": "from PIL import Image",
    "pydantic": "import pydantic",
    "pypdf": "import pypdf",
    "python-dateutil": "import dateutil.parser",
    "pyyaml": "import yaml",
    "requests": "import requests",
    "rich": "import rich.console",
    "sqlalchemy": "import sqlalchemy",
    "tabulate": "import tabulate",
}


def table(rows: Iterable[tuple[str, str]]) -> str:
    return "".join(f"| `{name}` | {found} |\n" for name, found in rows)


def standard_library() -> str:
    """Return a table of the standard library modules that cannot be imported."""
    with tempfile.TemporaryDirectory() as nothing:
        names = "import sys; raise ImportError(' '.join(sys.stdlib_module_names))"
        [error] = try_imports(Path(nothing), [names])
        modules = [name for name in error.rpartition(": ")[2].split() if not name.startswith("_")]
        refused = try_imports(Path(nothing), [f"import {name}" for name in sorted(modules)])
    errors = dict(line.removeprefix("import ").split(": ", 1) for line in refused)
    absent = [name for name, why in errors.items() if why == f"No module named '{name}'"]
    explained = table((name, why) for name, why in errors.items() if name not in absent)
    names = ", ".join(f"`{name}`" for name in absent)
    return f"{explained}| {names} | No module named … |\n"


def library(requirement: str, line: str) -> str:
    """Return the working version, or the reason why there is none."""
    try:
        found = resolve(requirement)
        pins = [
            f"{package.name}=={package.version} --hash=sha256:{package.digest}\n"
            for package in found
        ]
        with tempfile.TemporaryDirectory() as folder:
            unpack("".join(["#\n", *pins]), Path(folder, "new"))
            refused = try_imports(Path(folder, "new"), [line])
    except UsageError as failure:
        return f"no: {failure}"
    if refused:
        return f"no: {refused[0].removeprefix(f'{line}: ')}"
    versions = {package.name.lower().replace("_", "-"): package.version for package in found}
    return f"yes, {versions[requirement]}"


def page(libraries: Iterable[tuple[str, str]]) -> str:
    """Return the page with new tables, and its other sections unchanged."""
    before, _, rest = PAGE.read_text().partition(STANDARD)
    after = rest[rest.index("\n## ") :]
    return f"""\
{before}{STANDARD}
The Python 3.15 standard library is available, except for these modules:

| Module | Import error |
| --- | --- |
{standard_library()}
{LIBRARIES}
| Package | Supported |
| --- | --- |
{table(libraries)}{after}"""


if __name__ == "__main__":
    PAGE.write_text(page((name, library(name, line)) for name, line in WANTED.items()))
