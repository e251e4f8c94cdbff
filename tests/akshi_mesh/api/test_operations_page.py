"""docs/reference/operations.md lists every operation. Write it anew: `make picture`."""

from pathlib import Path

from akshi_mesh.api.operation import Operation
from akshi_mesh.feature import each

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "operations.md"
BEGIN = "| Operation | Arguments | Description |\n| --- | --- | --- |\n"


def _row(module: str, operation: Operation[..., object]) -> str:
    function = operation.function.__name__
    taken = [
        f"*{name}*" if one.default is not one.empty else name
        for name, one in operation.parameters.items()
    ]
    marks = ["stream"] * operation.is_stream + ["clients"] * operation.for_clients
    mark = f"*{', '.join(marks)}:* " if marks else ""
    about = operation.summary.replace("|", r"\|")
    return f"| `{module}.{function}` | {', '.join(taken)} | {mark}{about} |\n"


def table() -> str:
    return "".join(
        _row(module.__name__.split(".")[-2], operation)
        for module in each("operations")
        for operation in module.operations
    )


def test_every_operation_is_listed() -> None:
    assert PAGE.read_text().partition(BEGIN)[2] == table(), "make picture"


if __name__ == "__main__":
    before = PAGE.read_text().partition(BEGIN)[0]
    PAGE.write_text(before + BEGIN + table())
