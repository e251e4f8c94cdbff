"""Generate the table in docs/reference/operations.md from the declared operations."""

from pathlib import Path

from akshi_mesh.api.operation import Operation
from akshi_mesh.feature import each
from akshi_mesh.program.commands import app
from tests.reference.cli import commands

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "operations.md"
BEGIN = "| Operation | Arguments | Description |\n| --- | --- | --- |\n"


def _command_links() -> dict[str, str]:
    """Map the summary of each command to a link to its full description."""
    links = {}
    for path, command in commands(app, ""):
        summary = " ".join(command.help.partition("\n\n")[0].split())
        links[summary] = f"Like [`{path.strip()}`](cli.md#{'-'.join(path.split())})."
    return links


def _row(module: str, operation: Operation[..., object], links: dict[str, str]) -> str:
    function = operation.function.__name__
    taken = [
        f"*{name}*" if parameter.default is not parameter.empty else name
        for name, parameter in operation.parameters.items()
    ]
    marks = ["stream"] * operation.is_stream + ["clients"] * operation.for_clients
    mark = f"*{', '.join(marks)}:* " if marks else ""
    about = links.get(operation.summary) or operation.summary.replace("|", r"\|")
    return f"| `{module}.{function}` | {', '.join(taken)} | {mark}{about} |\n"


def table() -> str:
    links = _command_links()
    return "".join(
        _row(module.__name__.split(".")[-2], operation, links)
        for module in each("operations")
        for operation in module.operations
    )
