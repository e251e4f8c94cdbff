"""Generate the lists in docs/reference/storage.md from `akshi_mesh/storage/`."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from akshi_mesh.storage.catalog import CATALOG, AccessRole, Owner
from akshi_mesh.storage.leftovers import LOGS, leftovers
from akshi_mesh.storage.stored_files import IN_HOME, OUTSIDE, ListedPath
from tests.reference.cli import ROOT

PAGE = ROOT / "docs/reference/storage.md"
PART = re.compile(r"(<!-- generated: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
REMOVALS = {
    Owner.AGENT: "agents remove --purge",
    Owner.JOURNAL: "journal remove",
    Owner.CLIENT: "client remove",
    Owner.PEER: "trust remove",
    Owner.SCHEDULE: "schedule remove",
    Owner.SECRET: "secrets remove",
}


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = (header, ["---"] * len(header), *rows)
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def _access(authority: AccessRole) -> str:
    return ", ".join(str(flag.name).lower() for flag in authority)


def _leftovers() -> str:
    rows = []
    for owner, command in REMOVALS.items():
        names = defaultdict(list)
        for name, kept in leftovers(owner).items():
            if name not in LOGS:
                names[kept.why].append(f"`{name}`")
        rows += [(f"`{command}`", ", ".join(names[why]), why) for why in names]
    return _table(("After", "What stays", "Why"), rows)


def _files(files: Mapping[str, ListedPath]) -> str:
    rows = [
        (f"`{path}`", stored.holds, stored.ends, _access(stored.authority))
        for path, stored in files.items()
    ]
    return _table(("Path", "Holds", "Deleted by", "Access"), rows)


def _tables(owner: Owner) -> str:
    rows = [
        (f"`{name}`", table.holds, table.text, _access(table.authority))
        for name, table in sorted(CATALOG.items())
        if table.owner is owner
    ]
    header = ("Table", "Holds", "Text ends", "Access")
    return f"### {owner.name.capitalize()}\n\n{_table(header, rows)}"


def regenerated(page: str) -> str:
    parts = {
        "leftovers": _leftovers(),
        "files": _files(IN_HOME),
        "outside": _files(OUTSIDE),
        "tables": "\n".join(map(_tables, Owner)),
    }
    return PART.sub(lambda part: f"{part[1]}\n{parts[part[2]]}\n{part[3]}", page)
