"""Setup for all tests, so that they behave the same in any terminal, script or machine.

HYPOTHESIS_PROFILE is dev (20 random examples), ci (50 seeded ones) or night.
"""

import fcntl
import gc
import os
import re
import signal
import sys
from collections import Counter
from collections.abc import Generator, Iterator
from functools import cache
from itertools import chain, count
from pathlib import Path
from typing import Any

import pytest
import structlog
from hypothesis import HealthCheck, settings
from trio.testing import MockClock

from akshi_mesh.http.proxy import use_proxy
from sandbox.pacing.rate import LoopShare
from sandbox.worker import engine_library  # noqa: F401 - selects the engine before tests import it
from tests import deciding, file_times, no_processes

# These helpers hold checks that several test files share.
pytest.register_assert_rewrite(
    "tests.akshi_mesh.features.deploy.receiving_node",
    "tests.akshi_mesh.features.fleet.cli",
    "tests.akshi_mesh.features.inference.shared_models",
    "tests.akshi_mesh.features.journal.fleet",
    "tests.akshi_mesh.features.node.doctor_report",
    "tests.akshi_mesh.features.trust.member_node",
    "tests.akshi_mesh.gateways.dashboard.browser",
    "tests.akshi_mesh.gateways.served_models",
    "tests.attacks.broker_checks",
    "tests.promises.kill_switches",
    "tests.readme",
)

# Disable deadlines and the slow-generation check, so that a busy machine does not fail tests.
_PATIENT = settings(
    deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow], database=None
)
settings.register_profile("dev", _PATIENT, max_examples=20)
settings.register_profile("ci", _PATIENT, max_examples=50, derandomize=True)
settings.register_profile("night", _PATIENT, max_examples=50_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "dev"))

# `nohup make test &` in a script ignores these signals, and our children would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
for _number in (signal.SIGHUP, signal.SIGQUIT):
    signal.signal(_number, signal.SIG_DFL)

# Without bytecode caching, each of hundreds of nodes and each pytest would compile all modules.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
os.environ.pop("OLLAMA_HOST", None)
sys.dont_write_bytecode = False

# The `systemctl` in this folder always fails, so that tests never install a unit on this machine.
os.environ["PATH"] = os.pathsep.join([str(Path(__file__).with_name("bin")), *os.get_exec_path()])

# A pytest that a test starts would load the plugins of all our tools, which takes seconds.
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"

# The garbage collection threshold. With Python's 700, collections take a tenth of the run time.
NEW_OBJECTS_MAX = 50_000
SLOWEST_FILES = 20
_SLOW_FILES = pytest.StashKey[dict[str, float]]()
_folder_numbers = count()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Disable garbage collection while collecting tests, whose objects live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(NEW_OBJECTS_MAX)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Let one process compile each test file, while the others wait and then load its bytecode."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_addoption(parser: pytest.Parser) -> None:
    about = "run the files and tests that are marked with this job, in place of all others"
    parser.addoption("--slow", metavar="JOB", action="append", help=about)
    about = "leave out the tests that `make coverage` runs"
    parser.addoption("--after-coverage", action="store_true", help=about)


@cache
def job_of(path: Path) -> str | None:
    """Return the job of a slow test file. This searches its text, because importing is too slow."""
    found = re.search(r'pytest\.mark\.slow\b(?:\("(\w+)")?', path.read_text(encoding="utf-8"))
    return found and (found[1] or "stories")


def jobs_in(path: Path) -> set[str | None]:
    """Return the job of a file, and the jobs of its individually marked tests."""
    text = path.read_text(encoding="utf-8")
    return {job_of(path), *re.findall(r'pytest\.mark\.job\("(\w+)"', text)}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files of other jobs."""
    jobs = config.option.slow or [None]
    if collection_path.match("test_*.py") and jobs_in(collection_path).isdisjoint(jobs):
        return True
    return None


def is_asked_for(item: pytest.Item) -> bool:
    """Return whether a test belongs to a job of this run. A file that is named runs whole."""
    mark = item.get_closest_marker("job")
    job = mark.args[0] if mark else job_of(item.path)
    return job in (item.config.option.slow or [None]) or item.session.isinitpath(item.path)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Keep `make test` quick: its tests may start no process, and they skip `os.fsync`."""
    if job_of(item.path) or item.get_closest_marker("smoke"):
        return (yield)
    with no_processes.refused(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", os.fstat)  # only a power cut would show a difference
        return (yield)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the tests of this run, with the longest first so that no worker idles at the end."""
    items[:] = filter(is_asked_for, items)
    if config.option.after_coverage:
        covered = {deciding.ROOT / file for file in deciding.tests()}
        items[:] = (
            item
            for item in items
            if item.path not in covered or any(map(item.get_closest_marker, deciding.UNCOUNTED))
        )
    items.sort(key=lambda item: not any(mark.kwargs for mark in item.iter_markers("slow")))
    seconds = getattr(config, "workerinput", {}).get("slow_files", {})
    items.sort(key=lambda item: -seconds.get(item.nodeid.partition("::")[0], 0))


def _jobs_name(config: pytest.Config) -> str:
    return "-".join(config.option.slow or ["unit"])


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Give all workers the same times, because they must agree on the order of the tests."""
    recorded = file_times.slow_files(_jobs_name(node.config))
    node.workerinput["slow_files"] = node.config.stash.setdefault(_SLOW_FILES, recorded)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Record the time of each file, if this run had whole jobs."""
    config = session.config
    has_paths = config.args_source is not pytest.Config.ArgsSource.TESTPATHS
    is_selection = has_paths or config.option.keyword or config.option.markexpr
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if is_selection or reporter is None or hasattr(config, "workerinput"):
        return
    if seconds := file_times.seconds_by_file(chain.from_iterable(reporter.stats.values())):
        file_times.save(_jobs_name(config), seconds)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    """Use three more workers than CPUs, because tests wait for nodes and timers."""
    return (os.cpu_count() or 1) + 3


# Matches the skip reason for a missing compiler, browser, client or model.
_NO_TOOLCHAIN = re.compile(r": make \w+$|is not installed on this machine")


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Name a worker's failure at once, because the summary may be half an hour away."""
    if report.failed and hasattr(report, "node"):
        print(f"\nfailed: {report.nodeid}", flush=True)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Name the slowest files, and sum up the skipped tests."""
    for line in (*_slowest_files(terminalreporter.stats), *_skipped(terminalreporter.stats)):
        terminalreporter.line(line)


def _slowest_files(stats: dict[str, list[Any]]) -> Iterator[str]:
    seconds = file_times.seconds_by_file(chain.from_iterable(stats.values()))
    if len(seconds) > SLOWEST_FILES:
        yield f"the slowest files, of {seconds.total():.0f} s in all:"
        yield from (f"{took:7.1f} s  {file}" for file, took in seconds.most_common(SLOWEST_FILES))


def _skipped(stats: dict[str, list[Any]]) -> Iterator[str]:
    """Yield one line for missing toolchains, and one for all other reasons."""
    reports = stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in reports)
    others = {why: count for why, count in reasons.items() if not _NO_TOOLCHAIN.search(why)}
    if toolchains := reasons.total() - sum(others.values()):
        yield f"{toolchains} skipped for missing toolchains: run `make tools`"
    if others:
        yield f"{sum(others.values())} skipped here: {'; '.join(sorted(others))}"


def pytest_make_parametrize_id(val: object) -> str | None:
    """Give set parameters the same id in every process, although sets are unordered."""
    return repr(sorted(val, key=repr)) if isinstance(val, set | frozenset) else None


@pytest.fixture
def tmp_path(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a new folder. To number it, pytest's own fixture would list all earlier ones."""
    name = re.sub(r"\W", "_", request.node.name)[:25]
    return tmp_path_factory.mktemp(f"{name}_{next(_folder_numbers)}", numbered=False)


@pytest.fixture
def autojump_clock(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> MockClock:
    """Return trio's virtual clock, on which work takes no time, however busy the machine is."""
    assert LoopShare.__init__.__kwdefaults__ is not None, "they are keywords"
    monkeypatch.setitem(LoopShare.__init__.__kwdefaults__, "clock_s", lambda: 0.0)
    return autojump_clock


@pytest.fixture(autouse=True)
def _process_settings_of_its_own() -> Generator[None]:
    """Disable logger caching, and undo what a command sets for the process: logging and proxy."""
    before, configure = structlog.get_config(), structlog.configure

    def without_cache(**settings: Any) -> None:
        configure(**{**settings, "cache_logger_on_first_use": False})

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(structlog, "configure", without_cache)
        yield
    configure(**before)
    use_proxy(None)
