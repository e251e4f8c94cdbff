"""Match real output against a page, ignoring the values that differ between runs.

`…` matches any characters. On its own line, it matches any lines except errors. An id in a page is
bound to the real id at its first occurrence, and matches only that id from then on.
"""

import re
from collections.abc import Mapping, Sequence

# Each placeholder in a page, and its pattern. Only ids are bound.
ANY = {
    "time": r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d",
    "day": r"\d{4}-\d\d-\d\d",
    "seconds": r"\d+\.\d+ s\b",
    "left": r"(?:\d+ min )?\d+ s left",
}
IDS = {
    "approval": (r"apr-[0-9a-f]{16}", r"apr-[0-9a-f]{16}"),
    "entry": (r"^[0-9a-f]{32}\b", r"[0-9a-f]{32}"),
    "digits": (r"\b[0-9a-f]{8}…", r"[0-9a-f]{8}"),
}
_TOKEN = re.compile(
    "|".join(
        [f"(?P<{name}>{shape})" for name, (shape, _) in IDS.items()]
        + [f"(?P<{name}>{shape})" for name, shape in ANY.items()]
        + ["(?P<any>…)"]
    )
)


class Elision:
    """Maps the ids in one page to the real ids."""

    def __init__(self, known: Mapping[str, str] = {}) -> None:
        self._meant = dict(known)

    def typed(self, command: str) -> str:
        """Return the command with real ids substituted."""
        for shown, meant in self._meant.items():
            command = command.replace(shown, meant)
        return command

    def fits(self, shown: Sequence[str], printed: str) -> bool:
        """Return whether `printed` matches the page. If so, bind its new ids."""
        new: dict[str, str] = {}
        pattern = "".join(self._line(line, new) for line in shown)
        found = re.fullmatch(
            pattern, "".join(f"{line.rstrip()}\n" for line in printed.splitlines())
        )
        if found is None:
            return False
        self._meant |= {shown: found[group] for shown, group in new.items()}
        return True

    def _line(self, line: str, new: dict[str, str]) -> str:
        if line == "…":
            return r"(?:(?!akshi-node: error: ).*\n)*"
        pattern, end = "", 0
        for token in _TOKEN.finditer(line):
            pattern += re.escape(line[end : token.start()]) + self._token(token, new)
            end = token.end()
        return pattern + re.escape(line[end:].rstrip()) + r"\n"

    def _token(self, token: re.Match[str], new: dict[str, str]) -> str:
        name = token.lastgroup
        assert name is not None, "every alternative has a name"
        if name not in IDS:
            return ANY.get(name, r".*")
        shown = token[0].rstrip("…")
        rest = r"[0-9a-f]*" if token[0].endswith("…") else ""
        if shown in self._meant:
            return re.escape(self._meant[shown]) + rest
        if shown in new:
            return f"(?P={new[shown]}){rest}"
        new[shown] = f"id{len(new)}"
        return f"(?P<{new[shown]}>{IDS[name][1]}){rest}"
