"""Skip collecting the browser tests until `make dev` has installed their library."""

import os
from importlib.util import find_spec

import pytest

from akshi_mesh.presentation import diagnostics

collect_ignore = []
if not os.environ.get("AKSHI_TOOLCHAINS") and find_spec("axe_playwright_python") is None:
    collect_ignore += ["test_assistant_page.py", "test_browser.py", "test_chat.py"]


@pytest.fixture(autouse=True)
def without_home_option():
    """Keep the `--home` of a command that an earlier test ran out of the commands on a page."""
    diagnostics.remember_node(home=None, config=None)
