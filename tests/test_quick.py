"""`make quick` finds the tests of a changed file."""

from pathlib import Path

import pytest

from akshi_mesh.feature import FEATURES
from tests.quick import mirror


@pytest.mark.parametrize("feature", FEATURES)
def test_each_feature_has_a_folder_of_tests(feature):
    files = mirror(f"akshi_mesh/features/{feature}/service.py")
    assert {file.parent for file in files} == {Path("tests/akshi_mesh/features", feature)}


def test_a_folder_without_tests_has_those_of_the_folder_above():
    assert Path("tests/sandbox/test_sdk.py") in mirror("sandbox/wit/akshi.wit")


def test_a_changed_test_runs_alone_and_a_page_runs_none():
    assert mirror("tests/test_quick.py") == [Path("tests/test_quick.py")]
    assert mirror("tests/test_removed.py") == mirror("docs/glossary.md") == []
