"""The README's commands run exactly as printed.

Ports are replaced with free ones, and a sleep with a poll for the awaited condition.
"""

import re

import pytest

from tests.readme import (
    BLOCKS,
    README,
    ROOT,
    assert_two_node_example_works,
    first_answer,
    run_script,
)

pytestmark = pytest.mark.slow


def test_quickstart_and_chat_of_earlier_releases_work() -> None:
    script = "akshi-node agents add clerk.py\nakshi-node chat self/clerk"
    with first_answer() as chat_after, chat_after(script) as terminal:
        terminal.say("shout", at="you>")
        terminal.see("  | What shall I shout?")
        terminal.say("good morning", at="reply>")
        terminal.see("  | GOOD MORNING")
        terminal.say("again", at="you>")
        terminal.see("  | GOOD MORNING!")


def test_readme_commands_work(tmp_path):
    assert_two_node_example_works(tmp_path)


def test_readme_agent_answers(tmp_path):
    (script,) = (block for block in BLOCKS if "agents dev" in block)
    assert "6.0" in run_script(script, tmp_path)


def test_readme_testnet_answers(tmp_path):
    (script,) = (block for block in BLOCKS if "testnet up" in block)
    assert "hello, mesh" in run_script(script, tmp_path, on_failure=script.splitlines()[-1])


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
