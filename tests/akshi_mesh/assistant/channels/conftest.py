"""Fixtures for tests of a channel in memory.

A test passes `mock_clock` itself, because pytest-trio only uses a clock among its own arguments.
"""

from functools import partial

import pytest

from tests.akshi_mesh.assistant.channels.in_memory import paired_chat, unpaired_chat


@pytest.fixture
def paired(monkeypatch, tmp_path):
    return partial(paired_chat, monkeypatch, tmp_path)


@pytest.fixture
def unpaired(monkeypatch, tmp_path):
    return partial(unpaired_chat, monkeypatch, tmp_path)
