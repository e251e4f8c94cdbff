"""The README's targets and links exist, and a chat can be set up without questions.

`test_install.py` runs the README's examples.
"""

import re

import pytest

from tests.readme import BLOCKS, README, ROOT, first_answer

pytestmark = pytest.mark.slow


def test_chat_works_after_a_scripted_setup() -> None:
    script = "akshi-node agents add clerk.py\nakshi-node chat self/clerk"
    with first_answer() as chat_after, chat_after(script) as terminal:
        terminal.say("shout", at="you>")
        terminal.see("  | What shall I shout?")
        terminal.say("good morning", at="reply>")
        terminal.see("  | GOOD MORNING")
        terminal.say("again", at="you>")
        terminal.see("  | GOOD MORNING!")


def test_readme_make_targets_exist() -> None:
    verbs = " ".join(re.findall(r"^([a-z -]+):", (ROOT / "Makefile").read_text(), re.M)).split()
    (first,) = [block for block in BLOCKS if block.startswith("make demo")]
    named = re.findall(r"^make (\w+)", first, flags=re.M)
    assert named == ["demo", "test"]
    assert set(named) <= set(verbs)


def test_readme_links_exist() -> None:
    pages = re.findall(r"\]\(([^)#]+)\)", README)
    assert pages
    missing = [page for page in pages if not (ROOT / page).exists()]
    assert missing == []
