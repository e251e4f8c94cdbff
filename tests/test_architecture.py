"""docs/architecture.md shows the imports as they are. Draw its picture anew: `make picture`."""

import sys
from collections import Counter
from pathlib import Path

import grimp

PAGE = Path(__file__).parent.parent / "docs" / "architecture.md"
BEGIN, END = "```mermaid\n", "```\n"
PACKAGES = ("identity", "sync", "sandbox", "akshi_mesh", "testnet")
# Every folder uses them, so they are no layer.
SHARED = {
    *("akshi_mesh.errors", "akshi_mesh.escape", "sandbox.errors", "sync.errors"),
    *("akshi_mesh.node_context", "akshi_mesh.stopped_node", "akshi_mesh.trusted_nodes"),
}
LOOSE = {
    "sync": "engine, clocks",
    "sandbox": "gate, ports",
    "akshi_mesh": "node, services, router",
}


def picture() -> str:
    """Return the folders as boxes, with an arrow from each to those whose code it uses.

    Of two folders that use each other, the one that uses more stands above. An arrow that others
    imply is left out.
    """
    graph = grimp.build_graph(*PACKAGES)
    folders = {module for module in graph.modules if graph.find_children(module)}

    def box(module: str) -> str:
        parts = module.split(".")
        folder = ".".join(parts[:2])
        return folder if len(parts) > 1 and folder in folders else parts[0]

    uses = Counter(
        (box(module), box(used))
        for module in graph.modules - SHARED
        for used in graph.find_modules_directly_imported_by(module) - SHARED
        if box(module) != box(used)
    )
    arrows = {(a, b) for (a, b), count in uses.items() if count > uses[b, a]}
    boxes = sorted({box for arrow in arrows for box in arrow})

    def leads(start: str, end: str) -> bool:
        seen, todo = set[str](), [b for a, b in arrows if a == start and b != end]
        while todo:
            at = todo.pop()
            if at == end:
                return True
            if at not in seen and at != start:
                seen.add(at)
                todo += [b for a, b in arrows if a == at]
        return False

    lines = ["flowchart TD"]
    for package in PACKAGES:
        lines += [f"  subgraph {package}"]
        lines += [
            f'    {box.replace(".", "_")}_["{box.partition(".")[2] or LOOSE.get(box, box)}"]'
            for box in boxes
            if box.split(".")[0] == package
        ]
        lines += ["  end"]
    lines += [
        f"  {a.replace('.', '_')}_ --> {b.replace('.', '_')}_"
        for a, b in sorted(arrows)
        if not leads(a, b)
    ]
    return "\n".join(lines) + "\n"


def test_architecture_picture_matches_the_imports() -> None:
    assert PAGE.read_text().partition(BEGIN)[2].partition(END)[0] == picture(), "make picture"


if __name__ == "__main__":
    before, _, rest = PAGE.read_text().partition(BEGIN)
    PAGE.write_text(before + BEGIN + picture() + END + rest.partition(END)[2])
    sys.exit(0)
