"""Print a package's code. Text from the package always follows a bar, also where a line wraps."""

from collections.abc import Callable
from typing import Annotated, Final

from akshi_mesh.api.code_review import CodeReview
from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Option
from akshi_mesh.presentation.escape import columns, cut

FileOption = Annotated[
    str | None, Option("--file", metavar="PATH", help="Show one packaged file in full.")
]
_SIGNS: Final = {"added": "+", "removed": "-", "same": " "}


def print_review(review: CodeReview) -> None:
    width = columns()

    def quote(label: str, text: str) -> None:
        margin = f"{label:<17} | "
        for piece in cut(text, width - len(margin)):
            print(margin + piece)
            margin = f"{'(continued)':>17} | "

    for file in sorted(review.files, key=lambda file: bool(file.lines)):
        quote(f"{file.change} file", file.path)
        if file.note:
            print(f"  ({file.note})")
        for line in file.lines:
            if line.kind == "gap":
                print(f"{'...':>15}")
            else:
                quote(f"{line.number:>15} {_SIGNS[line.kind]}", line.text)
    for change, library in review.libraries:
        quote(f"{change} library", library)
    if review.main:
        quote("entry point", review.main)
    for note in review.notes:
        print(note, flush=True)


def print_file(read: Callable[[int], CodeReview], *, as_json: bool) -> None:
    """Print a whole file. `read` returns its piece at an offset."""
    show = output.print_json if as_json else print_review
    show(piece := read(0))
    while piece.next_offset:
        show(piece := read(piece.next_offset))
