"""Job selection and the terminal summary in conftest.py."""

import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests import conftest, file_times, one_report
from tests.conftest import is_asked_for, job_of, jobs_in, pytest_terminal_summary
from tests.forks import Fork


def test_skipped_toolchains_are_one_line():
    reasons = [
        "no chromium: make browser",
        "zig is not installed on this machine: pip install",
        "only root",
    ]
    skipped = [SimpleNamespace(longrepr=("a.py", 1, f"Skipped: {why}")) for why in reasons * 2]
    lines = []
    pytest_terminal_summary(SimpleNamespace(stats={"skipped": skipped}, line=lines.append))
    assert lines == [
        "4 skipped for missing toolchains: run `make tools`",
        "2 skipped here: only root",
    ]


def test_every_slow_job_is_in_makefile_and_all_stories_are_slow():
    tests = Path(__file__).parent
    jobs = {path: job_of(path) for path in tests.rglob("test_*.py")}
    run = re.findall(r"--slow (\w+)", (tests.parent / "Makefile").read_text())
    assert set().union(*map(jobs_in, jobs)) == {None, *run}
    stories = {path: job for path, job in jobs.items() if path.parent.name in {"stories", "howto"}}
    assert [path.name for path, job in stories.items() if job is None] == []


@pytest.mark.parametrize(
    ("job", "slow", "is_named", "runs"),
    [
        (None, None, False, True),
        (None, ["long"], False, False),
        ("long", None, False, False),
        ("long", ["processes", "long"], False, True),
        ("night", None, True, True),
    ],
)
def test_marked_test_runs_with_its_job_or_when_its_file_is_named(job, slow, is_named, runs):
    item = SimpleNamespace(
        path=Path(__file__),
        get_closest_marker=lambda _name: job and SimpleNamespace(args=(job,)),
        config=SimpleNamespace(option=SimpleNamespace(slow=slow)),
        session=SimpleNamespace(isinitpath=lambda _path: is_named),
    )
    assert is_asked_for(item) is runs


def test_the_slowest_files_are_named_first():
    def report(number):
        return pytest.TestReport(f"{number % 25}.py::t", (), {}, "passed", None, "call", (), number)

    lines = []
    stats = {"passed": [report(number) for number in range(50)], "warnings": [object()]}
    pytest_terminal_summary(SimpleNamespace(stats=stats, line=lines.append))
    assert (len(lines), lines[1], lines[-1]) == (21, "   73.0 s  24.py", "   35.0 s  5.py")


@pytest.mark.parametrize(
    ("outcomes", "expected"),
    [
        (["passed", "passed", "passed"], [("passed", 3)]),
        (["passed", "passed", "failed"], [("passed", 1), ("passed", 1), ("failed", 1)]),
        (["skipped", "passed"], [("skipped", 1), ("passed", 1)]),
    ],
)
def test_only_a_passed_test_is_reduced_to_one_report(outcomes, expected, monkeypatch):
    reports = [pytest.TestReport("t", (), {}, outcome, None, "call", (), 1) for outcome in outcomes]
    monkeypatch.setattr(one_report, "runtestprotocol", lambda *_, **__: reports)
    logged = []
    hooks = SimpleNamespace(pytest_runtest_logreport=lambda **call: logged.append(call["report"]))
    one_report.pytest_runtest_protocol(SimpleNamespace(ihook=hooks), None)
    assert [(report.outcome, report.duration) for report in logged] == expected


def collected(file, *markers):
    return SimpleNamespace(
        nodeid=f"{file}::test",
        path=Path(__file__).parents[1] / file,
        get_closest_marker=markers.__contains__,
        iter_markers=lambda _name: (),
    )


def test_fresh_clone_starts_with_the_files_that_were_slow(tmp_path, monkeypatch):
    monkeypatch.setattr(conftest, "is_asked_for", lambda _item: True)
    monkeypatch.setattr(file_times, "FOLDERS", (tmp_path / "build", tmp_path / "cache"))
    assert file_times.slow_files("unit") == {}
    file_times.save("unit", Counter({"quick": 2, "slow": 40, "slowest": 90}))
    (tmp_path / "build/unit.txt").unlink()
    option = SimpleNamespace(slow=None, after_coverage=False)
    config = SimpleNamespace(option=option, stash=pytest.Stash(), workerinput={})
    conftest.pytest_configure_node(SimpleNamespace(config=config, workerinput=config.workerinput))
    items = [collected(file) for file in ("new", "slow", "quick", "slowest")]
    conftest.pytest_collection_modifyitems(config, items)
    assert [item.path.name for item in items] == ["slowest", "slow", "new", "quick"]


def test_after_coverage_keeps_the_tests_that_coverage_does_not_run(monkeypatch):
    monkeypatch.setattr(conftest, "is_asked_for", lambda _item: True)
    covered = "tests/sandbox/test_policy.py"
    kept = [collected(covered, "hypothesis"), collected("tests/test_tidy.py")]
    items = [collected(covered), *kept]
    config = SimpleNamespace(option=SimpleNamespace(after_coverage=True))
    conftest.pytest_collection_modifyitems(config, items)
    assert items == kept


@pytest.mark.parametrize("start", [subprocess.run, Fork, lambda argv: os.system(argv[0])])
def test_a_quick_test_cannot_start_a_process(start):
    with pytest.raises(pytest.fail.Exception, match="starts a process"):
        start([sys.executable, "-c", ""])
