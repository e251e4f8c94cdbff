"""The SDK and client reference pages match the docstrings. `make reference` regenerates them."""

import ast
import builtins
import inspect
import re
import typing

import pytest

from akshi_mesh import client
from tests.reference.python_api import PAGES, REFERENCE, ROOT, class_blocks, regenerated
from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture


@pytest.mark.parametrize("name", PAGES)
def test_the_reference_matches_the_docstrings(name):
    assert (REFERENCE / name).read_text() == regenerated(name), "make reference"


def test_fields_appear_once_in_order_with_their_defaults_and_descriptions():
    source = '''class Page:
        """A page.

        Attributes:
            size: Its size,
                in bytes.
            extra: Not a field.
        """
        name: str = field(repr=False)
        size: int = field(default=0, compare=False)
        tags: list[str] = field(default_factory=list)
    '''
    text = "".join(class_blocks(ast.parse(source).body[0], {}))
    assert text.splitlines()[4:] == [
        "- `name: str`",
        "- `size: int = 0`: Its size,",
        "    in bytes.",
        "- `tags: list[str] = list()`",
        "- `extra`: Not a field.",
    ]


def test_sdk_reference_names_every_async_variant():
    page = (REFERENCE / "python-sdk.md").read_text()
    source = "".join(path.read_text() for path in ROOT.glob("sandbox/sdk/python/akshi/*.py"))
    variants = re.findall(r"(?m)^    (?:async def )?([a-z]\w*_async)\b", source)
    assert variants
    assert [name for name in variants if f"`{name}`" not in page] == []


def public_methods(kind):
    return {name for name, _ in inspect.getmembers(kind, inspect.isroutine) if name[0] != "_"}


@pytest.mark.parametrize("name", ["Client", "Records", "TaskHandle"])
def test_blocking_and_async_classes_have_the_same_methods(name):
    blocking, twin = getattr(client, name), getattr(client, f"Async{name}")
    shared = public_methods(blocking) - {"at"}
    assert shared == public_methods(twin) - {"events"}
    for method in shared:
        first, second = (inspect.signature(getattr(kind, method)) for kind in (blocking, twin))
        assert first.parameters == second.parameters, method


def read_public_signatures(module):
    """Raise NameError if an unquoted annotation has a name that only a type checker imports."""
    names = {*getattr(module, "__all__", ()), *dir(module)}
    public = [getattr(module, name) for name in names if not name.startswith("_")]
    for kind in filter(inspect.isclass, public.copy()):
        public += (getattr(kind, name) for name in {"__init__", *public_methods(kind)})
    for function in filter(inspect.isfunction, public):
        inspect.signature(function)


def test_signatures_of_the_client_can_be_read():
    read_public_signatures(client)


def test_signatures_of_the_sdk_can_be_read(request):
    for module in request.getfixturevalue("guest"):
        read_public_signatures(module)


def test_client_reference_describes_every_public_class_and_method():
    page = (REFERENCE / "python-client.md").read_text()
    prose = re.sub(r"(?s)```.*?```|Subclass of [^\n]+", "", page)
    described = set(re.findall(r"(?m)^###? (\S+)\n+[^#\n]", prose))
    expected = {name for name in client.__all__ if inspect.isclass(getattr(client, name))}
    for name in ("AsyncClient", "AsyncTaskHandle", "Client", "EntryStream", "EventStream"):
        methods = public_methods(getattr(client, name))
        linked = {method for method in methods if f"(#async{name.lower()}{method})" in page}
        expected |= {f"{name}.{method}" for method in methods - linked}
    assert expected - described == set()


def test_client_exports_and_defines_every_type_that_its_reference_names():
    page = (REFERENCE / "python-client.md").read_text()
    mentions = re.findall(r"(?s)```python.*?```|Subclass of `\w+`(?: and `\w+`)?|\n- `[^`]+`", page)
    named = set(re.findall(r"\b[A-Z][a-z]\w+", " ".join(mentions)))
    variables = {"ResultT", "EventT", "IdT"}
    standard = {*dir(builtins), *dir(typing), *variables, "Path", "PathLike", "Subclass"}
    standard.add("Decimal")
    ours = named - standard - {"Severity"}  # only the dashboard reads a state's severity
    assert {name for name in ours if f"\n## {name}\n" not in page} == set()
    assert all(hasattr(client, name) for name in ours)
