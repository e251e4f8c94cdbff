"""The shape of the repository: short functions, documented modules, numbered decisions."""

import ast
import re
import tomllib
from collections.abc import Iterator

import pytest

from tests.sources import IN_GUESTS, PRODUCT, ROOT, SOURCES

FUNCTION_LINES_MAX = 60
# A public class here may have the name of its twin in the Python SDK, such as `Entry`.
PUBLIC_APIS = ("sandbox/runtimes/native/in_jail/akshi_agent.py", "akshi_mesh/client/")
# The only parts of the manual that may name a past release.
HISTORY = ("CHANGELOG.md", "docs/adr/", "docs/spec/", "docs/reference/compatibility.md")
# The internals, and the generated pages.
UNCOUNTED_PAGES = {
    *("architecture", "debugging", "dependencies", "releasing", "roadmap", "threat-model"),
    *("cli", "events", "operations", "python-client", "python-sdk", "runtime-toml", "storage"),
}
# A number such as 0.11 after a word that makes it a release, unless a unit makes it an amount.
RELEASE = re.compile(
    r"\b(?:releases?|akshi|since|before|after|until|up to|than|from|on|in|of|runs?|running|needs)"
    r" (0\.[1-9]\d*)(?:\.\d+)?(?![.,]\d|[\w%]| (?:%|×|[mµ]?s|seconds|[kKMG]i?B|to)(?!\w))",
    re.IGNORECASE,
)
# The only files under tests/ that may name the standard library's HTTP servers and handlers.
OWN_HTTP_SERVERS = {
    "http_server.py",
    "akshi_mesh/authoring/test_libraries.py",  # could use `LoopbackServer`
    "akshi_mesh/authoring/test_trial_start.py",  # a program in a jail
    "akshi_mesh/features/agents/everyday.py",  # an agent that must fail to listen
    "akshi_mesh/features/consumers/test_real_consumers.py",  # binds long before it listens
    "closed_web.py",  # all addresses of a network namespace
    "howto/model.py",  # the model that the guides run against
    "sandbox/microvm/test_guests.py",  # a program in a guest
    "stories/test_prefetched_batches.py",  # could use `LoopbackServer`
}


def _statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements under `node`, a tenth of the nodes that `ast.walk` visits."""
    for block in ("body", "orelse", "finalbody", "handlers", "cases"):
        below = getattr(node, block, None)
        for statement in below if isinstance(below, list) else ():
            yield statement
            yield from _statements(statement)


def _code_lines(function, source_lines):
    """Count the lines of a function, excluding blank lines, comments and docstrings."""
    numbers = set(range(function.lineno, function.end_lineno + 1))
    for statement in _statements(function):
        match statement:
            case ast.Expr(value=ast.Constant(value=str())):
                numbers -= set(range(statement.lineno, statement.end_lineno + 1))
    lines = [source_lines[number - 1].strip() for number in numbers]
    return sum(1 for line in lines if line and not line.startswith("#"))


def _is_public_twin(name, place):
    if not place.startswith(PUBLIC_APIS):
        return False
    return f"\n## akshi.{name}\n" in (ROOT / "docs/reference/python-sdk.md").read_text()


def test_only_public_classes_may_share_a_name_with_the_sdk():
    assert _is_public_twin("Entry", PUBLIC_APIS[0])
    assert not _is_public_twin("Links", PUBLIC_APIS[0])
    assert not _is_public_twin("Entry", "sync/journal/entry.py")


def test_comments_and_docstrings_do_not_count_against_function_length():
    source = (
        'def f():\n    """One.\n\n    Two.\n    """\n    # Why.\n    x = 1  # Unit.\n    return x'
    )
    assert _code_lines(ast.parse(source).body[0], source.split("\n")) == 3


def test_modules_have_docstrings_short_functions_and_unique_class_names() -> None:
    faults: list[str] = []
    classes: dict[str, list[str]] = {}
    for path in SOURCES:
        place = str(path.relative_to(ROOT))
        is_product = place.startswith(PRODUCT) and not place.startswith(IN_GUESTS)
        source = path.read_text()
        source_lines = source.split("\n")
        tree = ast.parse(source)
        if tree.body and not ast.get_docstring(tree):
            faults.append(f"{place} does not say what it is for")
        for node in _statements(tree):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                if node.end_lineno - node.lineno < FUNCTION_LINES_MAX:
                    continue
                lines = _code_lines(node, source_lines)
                if lines > FUNCTION_LINES_MAX:
                    faults.append(f"{place}: {node.name} has {lines} lines")
            elif isinstance(node, ast.ClassDef) and is_product and node.name[0] != "_":
                if _is_public_twin(node.name, place):
                    continue
                classes.setdefault(node.name, []).append(place)
    assert faults == []
    assert {name: places for name, places in classes.items() if len(places) > 1} == {}


def test_no_module_imports_a_test_file() -> None:
    """Code that tests share belongs in a helper module or a conftest.py."""
    imports = re.compile(r"^ *(?:from|import) (?:tests\b|\.)[\w., ]*(?:\([^)]*)?", re.MULTILINE)
    importers = [
        str(path.relative_to(ROOT))
        for path in SOURCES
        if re.search(r"\btest_", " ".join(imports.findall(path.read_text())))
    ]
    assert importers == []


def test_tests_share_one_http_server() -> None:
    """Use `LoopbackServer` and `QuietHandler` from tests/http_server.py."""
    standard = re.compile(r"HTTP(?:Server|SServer|RequestHandler)\b")
    users = {
        str(path.relative_to(ROOT / "tests"))
        for path in SOURCES
        if path.is_relative_to(ROOT / "tests") and standard.search(path.read_text())
    }
    assert users == OWN_HTTP_SERVERS


def test_adr_numbers_are_unique() -> None:
    records = sorted((ROOT / "docs/adr").glob("*.md"))
    numbers = [path.name[:4] for path in records]
    assert numbers == [f"{number:04}" for number in range(1, len(records) + 1)]
    for path in records:
        assert path.read_text().startswith(f"# {path.name[:4]}: "), path.name


@pytest.mark.parametrize(
    ("page", "bytes_max"), [("docs/roadmap.md", 4_000), ("docs/threat-model.md", 50_000)]
)
def test_pages_that_tend_to_become_logs_stay_short(page: str, bytes_max: int) -> None:
    assert (ROOT / page).stat().st_size <= bytes_max


def test_users_pages_stay_short() -> None:
    folders = ("", "howto", "tutorial", "reference", "reference/capabilities")
    pages = [page for folder in folders for page in (ROOT / "docs" / folder).glob("*.md")]
    pages.append(ROOT / "docs/explanation/performance.md")
    texts = {page: page.read_bytes() for page in pages if page.stem not in UNCOUNTED_PAGES}
    assert [page.name for page, text in texts.items() if len(text) > 30_000] == []
    assert sum(len(text.split()) for text in texts.values()) <= 80_000


def test_newest_release_notes_stay_short() -> None:
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    assert len(newest.encode()) <= 20_000  # each break and each changed default needs a line


@pytest.mark.parametrize(
    ("text", "releases"),
    [
        ("Since 0.10, it syncs. Release 0.7.0 did not.", ["0.10", "0.7"]),
        ("A peer on 0.11 stays an equal, as in releases up to 0.9.", ["0.11", "0.9"]),
        ("It starts in 0.5 s, after 0.25 ms, and in 0.3 to 0.8 MiB.", []),
        ("WASI 0.2 components cost 0.9 times the limit of 0.50EUR.", []),
    ],
)
def test_releases_are_told_from_other_numbers(text: str, releases: list[str]) -> None:
    assert RELEASE.findall(text) == releases


def test_manual_names_no_past_release() -> None:
    """What concerns old data or an old peer belongs in docs/reference/compatibility.md."""
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    pages = [*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")]
    mentions = [
        f"{place}: {found[0]}"
        for page in (*pages, ROOT / "llms.txt")
        if not (place := str(page.relative_to(ROOT))).startswith(HISTORY)
        for found in RELEASE.finditer(page.read_text())
        if not version.startswith(f"{found[1]}.")
    ]
    assert mentions == []


def test_no_page_has_merge_conflict_markers() -> None:
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    assert [page.name for page in pages if "\n<<<<<<< " in page.read_text()] == []


def test_paths_in_the_table_of_concepts_exist() -> None:
    page = (ROOT / "docs/architecture.md").read_text()
    table = page.partition("## From concept to code")[2].partition("\n## ")[0]
    paths = table.split("`")[1::2]
    assert paths
    for path in paths:
        assert (ROOT / path).exists() or (ROOT / "akshi_mesh" / path).exists(), path
