"""Internal names use standard terms, such as poll, error and timeout."""

import re
import tokenize

from tests.sources import PRODUCT, ROOT, SOURCES

REFUSED = re.compile(r"(?<![A-Z])LOOK_S(?![A-Z])|(?i:trouble|patience)")
# Changing these files makes every user approve their code again.
PINNED = ("sandbox/builtin/", "sandbox/runtimes/python/guest/", "sandbox/sdk/")
# Names that a release has published, with the modules that may use them.
PUBLIC = {
    "PATIENCE_S": ("akshi_mesh/client/", "akshi_mesh/assistant/chat/"),
    "patience_s": ("akshi_mesh/client/",),
    "broker_trouble": ("akshi_mesh/features/fleet/", "akshi_mesh/commands/fleet/"),
    "trouble": ("akshi_mesh/commands/mcp/commands.py", "akshi_mesh/features/mcp/operations.py"),
}


def test_private_names_use_standard_terms():
    found = []
    for path in SOURCES:
        name = str(path.relative_to(ROOT))
        if (
            name.startswith(PRODUCT)
            and not name.startswith(PINNED)
            and REFUSED.search(path.read_text())
        ):
            with path.open("rb") as source:
                found += [
                    f"{name}:{token.start[0]}: {token.string}"
                    for token in tokenize.tokenize(source.readline)
                    if token.type == tokenize.NAME
                    and REFUSED.search(token.string)
                    and not name.startswith(PUBLIC.get(token.string, ()))
                ]
    assert found == []
