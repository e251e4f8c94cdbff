"""`make quick` finds the tests of a changed file."""

import fnmatch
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


def test_further_commands_follow_from_the_changed_paths():
    assert quick.further_commands(["bench/idle.py"]) == ["make test", "make test-all"]
    assert quick.further_commands(["docs/faq.md", "sandbox/gate.py"])[2:] == [
        "make docs",
        "make verify",
        "make coverage",
        'make mutation ONLY="sandbox/gate.py"',
    ]


def test_each_further_target_exists_and_each_of_its_patterns_matches_a_file():
    makefile = (quick.ROOT / "Makefile").read_text()
    paths = [*quick.ROOT.glob("*"), *quick.ROOT.glob("docs/spec/tla/*")]
    paths += [path for package in quick.PACKAGES for path in (quick.ROOT / package).rglob("*.py")]
    names = [str(path.relative_to(quick.ROOT)) for path in paths]
    for target, patterns in quick.FURTHER_TARGETS.items():
        assert f"\n{target}:" in makefile
        assert [pattern for pattern in patterns if not fnmatch.filter(names, pattern)] == []
