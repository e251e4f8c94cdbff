"""`make quick` finds the tests of a changed file."""

import re
from pathlib import Path

import pytest

from akshi_mesh.feature import FEATURES, defines, module_name
from tests import quick


@pytest.mark.parametrize("feature", FEATURES)
def test_each_feature_has_a_folder_of_tests(feature):
    main = (
        "service" if defines(feature, "service") or not defines(feature, "commands") else "commands"
    )
    path = Path(*module_name(feature, main).split("."))
    assert {file.parent for file in quick.mirror(path)} == {"tests" / path.parent}


def test_folder_without_tests_selects_parent_folders_tests():
    assert Path("tests/sandbox/test_sdk.py") in quick.tests_of("sandbox/wit/akshi.wit")


def test_changed_test_selects_itself_and_doc_page_selects_nothing():
    assert quick.tests_of("tests/test_quick.py") == [Path("tests/test_quick.py")]
    assert quick.tests_of("tests/test_removed.py") == quick.tests_of("docs/glossary.md") == []


def test_module_imported_from_package_selects_importing_test():
    files = quick.tests_of("akshi_mesh/features/task/operations.py")
    assert Path("tests/akshi_mesh/api/test_server.py") in files


def test_module_imported_with_in_jail_selects_importing_test():
    files = quick.tests_of("sandbox/runtimes/native/in_jail/acp/akshi_patch.py")
    assert Path("tests/sandbox/runtimes/loopback/test_patch_base.py") in files


def test_every_source_file_selects_all_tests_that_import_it():
    importers = {}
    for file, text in quick.short_tests().items():
        for module in re.findall(r"(?m)^from ([\w.]+) import", text):
            source = module.replace(".", "/") + ".py"
            if source.startswith(quick.PACKAGES) and (quick.ROOT / source).exists():
                importers.setdefault(source, set()).add(file)
    assert len(importers) > 400
    assert [name for name, files in importers.items() if files - {*quick.tests_of(name)}] == []


def test_story_tests_are_not_selected():
    assert Path("tests/stories/test_fleet.py") not in quick.tests_of("testnet/fleet.py")
