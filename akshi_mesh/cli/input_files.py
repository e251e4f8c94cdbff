"""Open the file of lines or rows that a command was given."""

import shutil
import sys
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import IO

from akshi_mesh.cli import output
from akshi_mesh.cli.shortened import same_command
from akshi_mesh.client.batch.inputs import InputFile
from akshi_mesh.errors import UsageError


def open_input_file(
    stack: ExitStack,
    file: Path,
    formats: Mapping[str, str],
    file_format: str | None,
    encoding: str | None,
    *,
    keep_quotes: bool,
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
