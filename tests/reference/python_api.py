"""Generate the reference pages of the Python SDK and client from their docstrings.

The sources are parsed instead of imported, because the SDK's imports exist only inside a guest.
"""

import ast
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from akshi_mesh.client.connection import PATIENCE_S
from akshi_mesh.client.files import FETCH_WAIT_S

ROOT = Path(__file__).parents[2]
REFERENCE = ROOT / "docs/reference"
GENERATED = "<!-- `make reference` generates the rest from the docstrings. -->\n"
SIGNATURE_WIDTH = 76
# Programs get these from the client, and never construct them.
RETURNED = {"AsyncTaskHandle", "Connecting", "EntryStream", "EventStream", "TaskHandle"}
RETURNED |= {"AsyncFileDownload", "AsyncRecords", "FileDownload", "ChangeStream", "Records"}
# Programs only pass these on, so their members are left out.
OPAQUE = {"Home", "Operation", "Place"}
INTERNAL_METHODS = {"to_wire"}
# Signatures show these defaults by value, because the pages do not define their names.
DEFAULTS = {"FETCH_WAIT_S": FETCH_WAIT_S, "PATIENCE_S": PATIENCE_S}
RECORD_MODULES = [
    f"sandbox/sdk/python/akshi_schema/{name}.py" for name in ("records", "record_operations")
]
Function = ast.FunctionDef | ast.AsyncFunctionDef


def parse(path: str) -> ast.Module:
    return ast.parse((ROOT / path).read_text())


def definitions(*scopes: ast.Module | ast.ClassDef) -> dict[str, ast.stmt]:
    """Return the statement that defines each name. Later scopes override earlier ones."""
    found = {}
    for scope in scopes:
        for node in scope.body:
            if isinstance(node, Function | ast.ClassDef):
                found[node.name] = node
            elif isinstance(node, ast.Assign):
                found[ast.unparse(node.targets[0])] = node
            elif isinstance(node, ast.AnnAssign):
                found[ast.unparse(node.target)] = node
    return found


def code(text: str) -> str:
    return f"```python\n{text}\n```"


def docstring(node: ast.AST) -> str:
    """Convert a Google-style docstring to Markdown."""
    blocks = []
    for block in (ast.get_docstring(node) or "").split("\n\n"):
        heading, _, body = block.partition("\n")
        if heading in ("Args:", "Attributes:", "Raises:", "Returns:"):
            items = re.sub(r"(?m)^([\w.*]+):", r"- `\1`:", textwrap.dedent(body))
            blocks += [f"**{heading}**", items]
        elif block.startswith(">>>"):
            blocks.append(code(re.sub(r" +# doctest:.*", "", block)))
        else:
            blocks.append(block)
    return "\n\n".join(blocks)


def signature(name: str, function: Function) -> str:
    returns = ast.unparse(function.returns).replace("'", "")
    if any("property" in ast.unparse(decorator) for decorator in function.decorator_list):
        return f"{name}: {returns}"
    parameters = []
    for piece in ast.unparse(function.args).split(", "):
        if parameters and parameters[-1].count("[") > parameters[-1].count("]"):
            parameters[-1] += f", {piece}"
        elif piece not in ("self", "cls"):
            parameters.append(piece)
    for constant, value in DEFAULTS.items():
        parameters = [parameter.replace(f"={constant}", f"={value}") for parameter in parameters]
    parameters = [parameter.replace("=", " = ", 1) for parameter in parameters]
    start = f"async {name}(" if isinstance(function, ast.AsyncFunctionDef) else f"{name}("
    end = ")" if function.name == "__init__" else f") -> {returns}"
    line = start + ", ".join(parameters) + end
    if len(line) <= SIGNATURE_WIDTH:
        return line
    return "\n".join([start, *(f"    {parameter}," for parameter in parameters), end])


def refers_to_async_twin(owner: str, name: str, member: ast.stmt) -> bool:
    """Return whether a method's docstring leaves the details to its async counterpart."""
    return isinstance(member, Function) and docstring(member).endswith(
        f"See `Async{owner}.{name}`."
    )


def declaration(field: ast.AnnAssign) -> str:
    """Return a field's name, type and default, without the options of `dataclasses.field`."""
    text = ast.unparse(field).replace("'", '"')  # as ruff formats
    if " = field(" not in text:
        return text
    text = text.partition(" = ")[0]
    options = {option.arg: ast.unparse(option.value) for option in field.value.keywords}
    if "default_factory" in options:
        return f"{text} = {options['default_factory']}()"
    if "default" in options:
        return f"{text} = {options['default']}".replace("'", '"')
    return text


def with_fields(description: str, fields: dict[str, str]) -> Iterator[str]:
    """Yield a class's description, and each field once: in its list of attributes, if any."""
    before, heading, rest = description.partition("**Attributes:**\n\n")
    if not heading:
        if fields:
            yield code("\n".join(fields.values()))
        yield description
        return
    listed, _, after = rest.partition("\n\n")
    about = dict(re.findall(r"(?s)- `(\w+)`(:.*?)(?=\n- |$)", listed))
    items = [f"- `{fields.get(name, name)}`{about.get(name, '')}" for name in fields | about]
    yield before + heading + "\n".join(items)
    yield after


def class_blocks(node: ast.ClassDef, known: dict[str, ast.stmt]) -> Iterator[str]:
    if node.name in OPAQUE:
        yield docstring(node).partition("\n\n")[0]
        return
    bases = [ast.unparse(base).replace("Mixin[T]", "Mixin") for base in node.bases]
    inlined = [base for base in bases if base.startswith("_") or base.endswith("Mixin")]
    members = definitions(*(known[base] for base in inlined), node)
    if node.name in RETURNED:
        del members["__init__"]
    public = {name: member for name, member in members.items() if not name.startswith("_")}
    fields = {
        name: declaration(member)
        for name, member in public.items()
        if isinstance(member, ast.AnnAssign)
    }
    if "__init__" in members:
        yield code(signature(node.name, members["__init__"]))
    yield from with_fields(docstring(node), fields)
    if "__init__" in members:
        yield docstring(members["__init__"])
    if named := [f"`{base}`" for base in bases if not base.startswith((*inlined, "Generic"))]:
        yield f"Subclass of {' and '.join(named)}."
    if "enum.StrEnum" in bases:
        yield "Members: " + ", ".join(f"`{name}`" for name in public if name.isupper()) + "."
    blocking = [
        name for name, member in public.items() if refers_to_async_twin(node.name, name, member)
    ]
    if blocking:
        links = ", ".join(f"[`{name}`](#async{node.name.lower()}{name})" for name in blocking)
        yield f"These methods take the same arguments as in `Async{node.name}`, but block: {links}."
    variants = [f"{name}_async" for name in public if f"{name}_async" in public]
    if variants:
        yield "Async variants: " + ", ".join(f"`{name}`" for name in variants) + "."
    for name, member in public.items():
        if isinstance(member, Function) and name not in {*blocking, *variants, *INTERNAL_METHODS}:
            yield f"### {node.name}.{name}"
            yield code(signature(name, member))
            yield docstring(member)


def module_blocks(prefix: str, paths: list[str], names: tuple[str, ...] = ()) -> Iterator[str]:
    """Describe `names`, or else `__all__`, of the first module. The others define its imports."""
    modules = [parse(path) for path in paths]
    known = definitions(*reversed(modules))
    yield docstring(modules[0])
    exported = names or ast.literal_eval(known["__all__"].value)
    for name in sorted(exported, key=str.swapcase):  # functions and namespaces before types
        node = known[name]
        yield f"## {prefix}{name}"
        if isinstance(node, ast.ClassDef):
            yield from class_blocks(node, known)
        elif isinstance(node, Function):
            yield code(signature(name, node))
            yield docstring(node)
        else:
            yield code(ast.unparse(node))


def sdk_blocks() -> Iterator[str]:
    assistant = [f"akshi_assistant/{name}" for name in ("__init__", "run", "tools/base")]
    package = sorted(f"akshi/{path.stem}" for path in ROOT.glob("sandbox/sdk/python/akshi/*.py"))
    paths = [f"sandbox/sdk/python/{name}.py" for name in (*package, "akshi_values", *assistant)]
    paths += RECORD_MODULES
    yield from module_blocks("akshi.", paths)
    yield "## akshi_testing"
    names = ("ask", "request", "host", "Failed", "Host", "HttpRequest", "Refusal")
    modules = ("__init__", "_host", "_abi", "_servers")
    paths = [f"sandbox/sdk/python/akshi_testing/{module}.py" for module in modules]
    yield from module_blocks("akshi_testing.", paths, names)


def client_blocks() -> Iterator[str]:
    modules = sorted(path.stem for path in ROOT.glob("akshi_mesh/client/*.py"))
    names = [f"client/{name}" for name in (*modules, "batch/api")]
    names += ["api/connection", "api/errors", "errors", "api/operation", "process/home"]
    names += [f"features/{name}/operations" for name in ("task", "records")]
    journal = sorted(path.stem for path in ROOT.glob("akshi_mesh/features/journal/api/*.py"))
    names += [f"features/journal/api/{name}" for name in journal]
    paths = [f"akshi_mesh/{name}.py" for name in names]
    paths += RECORD_MODULES
    paths.append("sandbox/sdk/python/akshi_schema/files.py")
    exported = ast.literal_eval(definitions(parse(paths[0]))["__all__"].value)
    return module_blocks("", [*paths, "sync/tasks/states.py"], (*exported, "Home"))


PAGES = {"python-sdk.md": sdk_blocks, "python-client.md": client_blocks}


def regenerated(name: str) -> str:
    introduction = (REFERENCE / name).read_text().partition(GENERATED)[0]
    return introduction + GENERATED + "\n" + "\n\n".join(filter(None, PAGES[name]())) + "\n"
