"""MkDocs hooks that keep site-only details out of the pages, which are also read as plain files."""

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.pages import Page

# Search ranks guides above the reference, and leaves out the internals. The first match wins.
SEARCH_BOOSTS = (
    (r"docs/(howto/|tutorial/|(concepts|faq|security|troubleshooting)\.md)", 2.0),
    (r"docs/(reference/limits|explanation/performance)\.md", 2.0),
    # These are single huge tables, which would otherwise match almost every query.
    (r"docs/(reference/(events|operations)|glossary)\.md", 0.2),
    (r"docs/reference/dependencies\.md", None),
    (r"docs/reference/|README\.md|SECURITY\.md", 1.0),
    (r"CHANGELOG\.md|docs/index\.md|examples/", 0.4),
    (r"", None),
)


def on_config(config: MkDocsConfig) -> None:
    """List every specification and decision record in the navigation."""
    root = Path(config.docs_dir)
    for title, folder in ("Specifications", "docs/spec"), ("Decision records", "docs/adr"):
        pages = sorted(path.relative_to(root).as_posix() for path in root.glob(f"{folder}/*.md"))
        config.nav[-1]["Internals"].append({title: pages})


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Set the page's search rank, and remove the labels that tests use to find code blocks.

    Python-Markdown does not recognize a fence that has a second word after the language.
    """
    boost = next(boost for pattern, boost in SEARCH_BOOSTS if re.match(pattern, page.file.src_uri))
    page.meta["search"] = {"boost": boost} if boost else {"exclude": True}
    return re.sub(r"(?m)^( *```\w+) .*$", r"\1", markdown)
