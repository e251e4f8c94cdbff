"""A hook of mkdocs, whose Markdown takes a fence with two words for ordinary text."""

import re


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return the page without the names by which tests find the examples of the specification."""
    return re.sub(r"(?m)^(```\w+) .*$", r"\1", markdown)
