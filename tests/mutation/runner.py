"""Run the tests once for each mutant, cheaply.

All modules and tests are loaded once, and a baseline run records each test's coverage and duration.
A child, forked for each mutant, patches the loaded function and runs only the tests that reach its
line, until one fails. Tests that detected another mutant of the function run first, and then the
fastest ones. A process that a test starts runs the unmutated code.
"""

import ast
import functools
import gc
import importlib
import json
import os
import resource
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from types import CodeType, FunctionType
from typing import NamedTuple

import coverage
import pytest
from hypothesis import Phase, settings

from tests.mutation.equivalent import EQUIVALENT
from tests.mutation.mutants import Mutant, break_tree, mutants

# A test counts as hung after this multiple of its normal duration, plus these seconds.
SLOWER_MAX, CPU_S, WAIT_S = 5, 5, 30
MEMORY_BYTES = 2 << 30  # an infinite loop may also exhaust memory
OPTIONS = ("-q", "-s", "--no-header", "--tb=line", "-o", "timeout=0")
PLUGINS = ("-p", "no:randomly", "-p", "no:cacheprovider", "--hypothesis-profile=mutation")
# Hypothesis is imported too early for assertion rewriting.
LATE = ("-W", "ignore:Module already imported")
CACHED = type(functools.cache(len))
SURVIVED, NOTICED, DAMAGED = 0, 1, 70
TIMED_OUT = -signal.SIGALRM


class Target(NamedTuple):
    """A file to mutate. With `function`, only the function or class of that name is mutated."""

    file: Path
    function: str = ""

    def has(self, mutant: Mutant) -> bool:
        return self.function in ("", mutant.function, *mutant.function.split("."))


class Duration(NamedTuple):
    """How long a test takes without a mutation."""

    cpu_s: float
    real_s: float


class Mutation:
    """A pytest plugin that runs the tests once for each mutant."""

    def __init__(self, targets: list[Target], scratch: Path, jobs: int) -> None:
        self._targets, self._scratch, self._jobs = targets, scratch, jobs
        self._files = list(dict.fromkeys(target.file for target in targets))
        self._running: dict[int, tuple[Path, Mutant]] = {}  # by process id
        self._noticed: Counter[tuple[str, str]] = Counter()  # by function and test
        self.failing: list[str] = []  # tests that fail without a mutation
        self.tried: Counter[tuple[str, str]] = Counter()  # by file and function
        self.survivors: Counter[tuple[str, str, str]] = Counter()  # by file, function and kind

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("the tests cannot be loaded")
        functions = _loaded(self._files)
        gc.freeze()  # children share this memory until it is written
        durations, reach = self._measured(session)
        passing = [item for item in session.items if item.nodeid in durations]
        passing.sort(key=lambda item: durations[item.nodeid].real_s)
        for target in self._targets:
            file, tree = target.file, ast.parse(target.file.read_text())
            for mutant in filter(target.has, mutants(tree)):
                names = set().union(*(reach.get((file, line), ()) for line in mutant.lines))
                if not (items := [item for item in passing if item.nodeid in names]):
                    self._count(file, mutant, "no test reaches it: ")
                    continue
                if len(self._running) >= self._jobs:
                    self._collect()
                items.sort(key=lambda item: -self._noticed[mutant.function, item.nodeid])
                arguments = (session, items, durations, functions[file], tree, mutant)
                self._running[self._fork(_try, *arguments)] = (file, mutant)
        while self._running:
            self._collect()
        return True

    def _measured(
        self, session: pytest.Session
    ) -> tuple[dict[str, Duration], dict[tuple[Path, int], list[str]]]:
        """Return the durations of the tests that pass, and the tests that reach each line."""
        data = self._scratch / "coverage"
        _, code, report = self._wait(self._fork(_measure, session, self._files, data))
        if code != SURVIVED:
            raise session.Interrupted("the tests cannot be run")
        durations = {name: Duration(*times) for name, times in json.loads(report).items()}
        self.failing = [item.nodeid for item in session.items if item.nodeid not in durations]
        for name in self.failing:
            print(f"{name}: fails before anything is broken, and is left out", flush=True)
        return durations, _reach(self._files, data)

    def _collect(self) -> None:
        """Wait for the child of one mutant."""
        child, code, last_test = self._wait()
        file, mutant = self._running.pop(child)
        if code == DAMAGED:
            raise RuntimeError(f"{file}:{mutant}: it could not be tried")
        if code == SURVIVED:
            self._count(file, mutant)
            return
        if code == TIMED_OUT:
            # Unlike the CPU time limit, this one can also expire because the machine is busy.
            print(f"only a timeout of {last_test} noticed it: {file}:{mutant}", file=sys.stderr)
        self.tried[str(file), mutant.function] += 1
        self._noticed[mutant.function, last_test] += 1

    def _count(self, file: Path, mutant: Mutant, why: str = "") -> None:
        """Count a survivor, and print it unless it is listed as equivalent."""
        key = (str(file), mutant.function, mutant.kind)
        self.tried[key[:2]] += 1
        self.survivors[key] += 1
        if key not in EQUIVALENT or self.survivors[key] > EQUIVALENT[key][0]:
            print(f"{why}{file}:{mutant}", flush=True)

    def _fork(self, test: Callable[..., int], *arguments: object) -> int:
        """Fork a child that exits with the result of `test`, and return its pid.

        The first argument of `test` is the path of a file for its report.
        """
        child = os.fork()
        if child:
            return child
        code, output = DAMAGED, os.dup(2)
        try:
            os.setpgid(0, 0)
            resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
            os.environ["PYTEST_DEBUG_TEMPROOT"] = tempfile.mkdtemp(dir=self._scratch)
            nowhere = os.open(os.devnull, os.O_RDWR)
            for descriptor in (0, 1, 2):
                os.dup2(nowhere, descriptor)
            code = test(self._scratch / f"{os.getpid()}.report", *arguments)
        except BaseException:
            os.dup2(output, 2)
            traceback.print_exc()
        finally:
            os._exit(code)

    def _wait(self, child: int = -1) -> tuple[int, int, str]:
        """Return the child that exited, its code (negative for a signal) and its report."""
        child, status = os.waitpid(child, 0)
        with suppress(ProcessLookupError):
            os.killpg(child, signal.SIGKILL)  # also kill the processes that its tests started
        report = self._scratch / f"{child}.report"
        code = os.waitstatus_to_exitcode(status)
        return child, code, report.read_text() if report.exists() else ""


def _passes(session: pytest.Session, item: pytest.Item, following: pytest.Item | None) -> bool:
    """Run one test; the fixtures that `following` shares with it stay."""
    before = session.testsfailed
    session.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
    return session.testsfailed == before


def _measure(report: Path, session: pytest.Session, files: list[Path], data: Path) -> int:
    """Run every test once; write its lines to `data`, and report its duration if it passes."""
    include = [str(file.absolute()) for file in files]
    measured = coverage.Coverage(data_file=str(data), include=include, config_file=False)
    measured.set_option("run:disable_warnings", ["no-data-collected"])
    # The default core reports a line only once, so only the first test would seem to reach it.
    measured.set_option("run:core", "ctrace")
    measured.start()
    durations = {}
    for item, following in pairwise([*session.items, None]):
        measured.switch_context(item.nodeid)
        cpu_s, real_s = time.process_time(), time.monotonic()
        if _passes(session, item, following):
            durations[item.nodeid] = time.process_time() - cpu_s, time.monotonic() - real_s
    measured.stop()
    measured.save()
    report.write_text(json.dumps(durations))
    return SURVIVED


def _reach(files: list[Path], data: Path) -> dict[tuple[Path, int], list[str]]:
    """Return the tests that reach each line."""
    measured = coverage.CoverageData(str(data))
    measured.read()
    return {
        (file, line): names
        for file in files
        for line, names in measured.contexts_by_lineno(str(file.absolute())).items()
    }


def _loaded(files: list[Path]) -> dict[Path, list[FunctionType]]:
    """Return all functions and methods of each file, whatever decorates them.

    What a cache learnt while the tests were loaded is forgotten: it would hide what is broken.
    """
    for file in files:  # some are loaded only when they are needed, and some only in a guest
        with suppress(ImportError):
            importlib.import_module(".".join(file.with_suffix("").parts))
    found: dict[Path, list[FunctionType]] = {file: [] for file in files}
    names = {str(file.absolute()): file for file in files}
    gc.unfreeze()  # tests/conftest.py freezes all that is loaded, which hides it from the search
    for function in gc.get_objects():
        if isinstance(function, CACHED):
            function.cache_clear()
        elif isinstance(function, FunctionType) and function.__code__.co_filename in names:
            found[names[function.__code__.co_filename]].append(function)
    return found


def _try(
    report: Path,
    session: pytest.Session,
    items: list[pytest.Item],
    durations: dict[str, Duration],
    functions: list[FunctionType],
    tree: ast.Module,
    mutant: Mutant,
) -> int:
    """Mutate the loaded function, run `items`, and report the last test that started."""
    break_tree(tree, mutant)
    broken = {
        (code.co_qualname, code.co_firstlineno): code
        for code in _codes(compile(tree, functions[0].__code__.co_filename, "exec"))
    }
    for function in functions:
        code = function.__code__
        if code.co_qualname == mutant.function:
            function.__code__ = broken[code.co_qualname, code.co_firstlineno]
    for item, following in pairwise([*items, None]):
        report.write_text(item.nodeid)
        sound = durations[item.nodeid]
        signal.setitimer(signal.ITIMER_PROF, CPU_S + SLOWER_MAX * sound.cpu_s)
        signal.setitimer(signal.ITIMER_REAL, WAIT_S + SLOWER_MAX * sound.real_s)
        if not _passes(session, item, following):
            return NOTICED
    return SURVIVED


def _codes(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _codes(constant)


def run(targets: list[Target], tests: list[str], jobs: int = 1) -> int:
    """Break each function of `targets`; return 0 if `tests` notice every mutant.

    Paths are relative to the working directory.
    """
    # Skip shrinking, because a minimal example is not needed.
    phases = (Phase.explicit, Phase.generate)
    settings.register_profile(
        "mutation", deadline=None, database=None, derandomize=True, max_examples=50, phases=phases
    )
    with tempfile.TemporaryDirectory() as scratch:
        mutation = Mutation(targets, Path(scratch), jobs)
        code = pytest.main([*OPTIONS, *PLUGINS, *LATE, *tests], plugins=[mutation])
    listed = Counter({key: count for key, (count, _) in EQUIVALENT.items()})
    new = mutation.survivors - listed
    # A listed mutant that is detected anyway would excuse a future survivor.
    noticed = [key for key in listed - mutation.survivors if key[:2] in mutation.tried]
    for file, function, kind in noticed:
        print(f"{file}: {function}: {kind}: fewer are equivalent than are listed")
    for file in dict.fromkeys(file for file, _ in mutation.tried):
        tried = sum(count for key, count in mutation.tried.items() if key[0] == file)
        missed = sum(count for key, count in new.items() if key[0] == file)
        print(f"{file}: {tried} mutants, {missed} of them not noticed", file=sys.stderr)
    if not mutation.tried:
        print("there is nothing to break in these files or functions", file=sys.stderr)
    return int(code) or bool(new or noticed or mutation.failing or not mutation.tried)
