"""Find the description of a Python agent in its source, without running or compiling it."""

import re
from itertools import dropwhile
from pathlib import Path
from typing import Final

from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file
from sandbox.runtimes.python.source import MAIN_NAMES

FILE_BYTES_MAX: Final = 1 << 20
_DOCSTRING: Final = re.compile(
    r"""[rRuU]?(\"\"\"|\'\'\'|"|')\s*"""
    r"((?:(?!\1|\n[ \t]{0,80}\n)(?:\\.|.)){0,2048})",  # the first paragraph; a longer one is cut
    re.DOTALL,
)
_ANSWER: Final = re.compile(r"^(?:async )?def answer\(", re.MULTILINE)
_HEAD_END: Final = re.compile(r"\A.{0,512}?\)[^:\n]{0,128}:", re.DOTALL)


def docstring_of(agent: AgentSpec) -> str:
    """Read the docstring of the agent's main file, or return an empty string. Blocking."""
    if agent.url or not agent.source:
        return ""
    source = Path(agent.source)
    names = [*_files_in(agent.command), *MAIN_NAMES]
    for path in [source / name for name in names] if source.is_dir() else [source]:
        try:
            return docstring_in(read_file(path, bytes_max=FILE_BYTES_MAX).decode("utf-8-sig"))
        except InvalidAgent, OSError, UnicodeDecodeError:
            continue
    return ""


def docstring_in(code: str) -> str:
    r'''Return the first paragraph of the module docstring, or else of `answer`'s docstring.

    >>> docstring_in('import akshi\n\ndef answer(task):\n    """Says it.\n\n    Twice."""')
    'Says it.'
    '''
    code = code.replace("\r\n", "\n")
    found = _DOCSTRING.match(_after_comments(code))
    if found is None and (function := _ANSWER.search(code)):
        rest = code[function.end() :]
        head = _HEAD_END.match(rest)
        found = _DOCSTRING.match(_after_comments(rest[head.end() :])) if head else None
    return found[2].replace("\\\n", "").strip() if found else ""


def _after_comments(code: str) -> str:
    """Return `code` without the blank lines and comments at its start."""
    lines = dropwhile(lambda line: line.lstrip()[:1] in ("", "#"), re.split(r"\r\n?|\n", code))
    return "\n".join(lines).lstrip()


def _files_in(command: tuple[str, ...]) -> list[str]:
    """Return the relative paths of the Python files that `command` might run.

    The recognized argument forms are `app.py`, `-m app` and `app:app`.
    """
    found = []
    for before, word in zip(("", *command), command, strict=False):
        if word.endswith(".py"):
            found.append(word)
        elif before == "-m" or ":" in word:
            module = word.partition(":")[0].replace(".", "/")
            found += [f"{module}.py", f"{module}/__main__.py"]
    return [name for name in found if not name.startswith("/") and ".." not in name]
