"""Read the text fields of a `SKILL.md` file's YAML front matter.

Only top-level scalars are read. A YAML library would reject the many published skills whose
description has an unquoted colon, and would be a large parser for foreign files inside the node.
"""

import json
import re
from contextlib import suppress
from typing import Final

_FENCE: Final = "---"
_YAML_KEY: Final = re.compile(r"""["']?([A-Za-z][\w-]*)["']?[ \t]*:(?:[ \t](.*))?""")
_BLOCK_HEADER: Final = re.compile(r"[|>][+\-0-9]{0,2}(?:[ \t]+#.*)?")
_DOUBLE_QUOTED: Final = re.compile(r'("(?:[^"\\]|\\.)*")(?: #.*)?')
_SINGLE_QUOTED: Final = re.compile(r"'((?:[^']|'')*)'(?: #.*)?")


def fields_of(text: str) -> dict[str, str]:
    r"""Return the front matter's fields, each as one line, or {} if there is no front matter.

    >>> fields_of("---\nname: pdf  # a comment\ndescription: >\n  Use when:\n  asked\n---\n")
    {'name': 'pdf', 'description': 'Use when: asked'}
    """
    first, *rest = (line.rstrip() for line in re.split(r"\r\n?|\n", text.lstrip()))
    if first != _FENCE or _FENCE not in rest:
        return {}
    values: dict[str, list[str]] = {}
    lines: list[str] = []
    for line in rest[: rest.index(_FENCE)]:
        if key := _YAML_KEY.fullmatch(line):
            lines = values[key[1]] = [(key[2] or "").strip()]
        elif not line.startswith("#"):
            lines.append(line.strip())
    return {name: " ".join(_scalar(lines).split()) for name, lines in values.items()}


def _scalar(lines: list[str]) -> str:
    if _BLOCK_HEADER.fullmatch(lines[0]):
        return " ".join(lines[1:])
    text = " ".join(lines).strip()
    if quoted := _SINGLE_QUOTED.fullmatch(text):
        return quoted[1].replace("''", "'")
    if quoted := _DOUBLE_QUOTED.fullmatch(text):
        with suppress(ValueError):  # YAML has a few more escapes than JSON
            return str(json.loads(quoted[1], strict=False)).encode(errors="replace").decode()
        return quoted[1][1:-1]
    return " ".join(line.partition(" #")[0] for line in lines)
