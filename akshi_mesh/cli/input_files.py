"""Open the file of lines or rows that a command was given."""

import shutil
import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.shortened import same_command
from akshi_mesh.client.batch.inputs import InputFile
from akshi_mesh.errors import UsageError

# The reader explains that it cannot read the last two.
WORKBOOK_FORMATS: Final = dict.fromkeys((".xlsx", ".xlsm", ".xls", ".ods"), "xlsx")


def is_workbook(file: InputFile, sheet: str | None) -> bool:
    """Return whether `file` is a workbook, whatever its name. Only then may a `sheet` be named."""
    is_zip = file.file.read(4) == b"PK\3\4"
    file.file.seek(0)
    if file.format == "xlsx" or is_zip:
        return True
    if sheet is not None:
        raise UsageError(f"--sheet does not apply to {file.name}, which is not a workbook")
    return False


def open_input_file(
    stack: ExitStack,
    file: Path,
    formats: Mapping[str, str],
    file_format: str | None,
    encoding: str | None,
    *,
    keep_quotes: bool | None,
    scratch: Path | None = None,
) -> InputFile:
    """Open `file`, or copy a pipe to the folder `scratch`. `formats` maps each extension."""
    is_stdin = str(file) == "-"
    name = "standard input" if is_stdin else str(file)
    file_format = file_format or formats.get(file.suffix.lower())
    if file_format is None:
        *others, last = dict.fromkeys(formats.values())
        hint = f"export it as CSV or JSON Lines, or add --format {', '.join(others)} or {last}"
        raise UsageError(f"could not tell the format of {file} from its extension", hint=hint)
    if keep_quotes and file_format == "jsonl":
        why = "--keep-quotes does not apply to JSON Lines"
        raise UsageError(why, hint=same_command(keep_quotes=None))
    try:
        source: IO[bytes] = sys.stdin.buffer if is_stdin else stack.enter_context(file.open("rb"))
    except OSError as failure:
        raise UsageError(f"could not read {file}: {failure.strerror}") from failure
    if is_stdin or not source.seekable():
        copy = stack.enter_context(tempfile.TemporaryFile(dir=scratch))  # noqa: SIM115 - on `stack`
        shutil.copyfileobj(source, copy)
        copy.seek(0)
        source = copy
    return InputFile(source, name, file_format, encoding, output.note, keep_quotes=keep_quotes)
