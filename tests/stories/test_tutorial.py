"""The tutorial, typed at a terminal on two fresh machines, with a scripted model as Ollama."""

import re

import pytest

from tests.howto.page import File, Page
from tests.howto.workbench import ROOT
from tests.stories import first_mesh

pytestmark = pytest.mark.slow

PAGE = Page.read(ROOT / "docs" / "tutorial" / "first-mesh.md")
COMMANDS_MAX = 8


def test_the_tutorial_has_few_commands_and_no_file_to_write():
    assert len(PAGE.commands) <= COMMANDS_MAX
    assert not any(isinstance(step, File) for step in PAGE.steps)
    assert set(re.findall(r"^```(\w+)", PAGE.text, re.M)) == {"console"}
    for step in PAGE.commands:
        assert not re.search(r"[|;&$`>]", step.typed), step.typed


def test_the_tutorial_mentions_the_questions_that_need_systemd_or_a_real_network():
    assert "Start the node at boot" in PAGE.text
    assert "Let the two nodes find each other" in PAGE.text


def test_the_assistant_answers_from_the_documents_on_the_desktop():
    first_mesh.follow(PAGE)
