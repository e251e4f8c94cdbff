"""Install a commit from this repository's history, and run nodes of it or of the work tree."""

import hashlib
import inspect
import io
import json
import os
import subprocess
import sys
import tarfile
import time
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path

import httpx
import pytest

from tests import forks
from tests.build_cache import CACHE, cached, filled
from tests.fork_server import ForkServer, ServerChild

ROOT = Path(__file__).parents[2]
FIXTURES = Path(__file__).parent / "fixtures"
RELEASES = sorted(path.parent.name for path in FIXTURES.glob("*/answers.json"))
VERSIONS = {  # oldest first
    "c7dbeb3": "0.1.0",
    "0ab1d61e": "0.1.0",
    "87278921": "0.2.0",
    "24c8119a": "0.3.0",
    "0977124d": "0.4.0",
    "62d9429b": "0.5.0",
    "6627d3b8": "0.6.0",
    "59b397eb": "0.7.0",
    "68c61b45": "0.8.0",
    "0007e003": "0.9.0",
    "57baee13": "0.10.0",
    "0d406cc91": "0.11.0",
    "d35eab6d8": "0.12.0",
}
PREVIOUS = list(VERSIONS)[-1]  # the release that links with this one, and whose pages still run
PASSPHRASE = "the backup of a fixture keeps nothing secret"
TIMEOUT_S = 400  # enough for a busy machine to compile the Python runtime
_PYTHON = Path(sys.executable).resolve()  # outside the checkout, which the cache outlives
# The command line, with a wall clock that is some nanoseconds behind.
_MAIN = """
import sys, time
behind_ns, time_ns = int(sys.argv.pop(1)), time.time_ns
time.time_ns = lambda: time_ns() - behind_ns
time.time = lambda: time.time_ns() / 1e9
try:
    from akshi_mesh.program.main import main
except ModuleNotFoundError:  # up to 0.2.0
    from akshi_mesh.cli.main import main
sys.exit(main())
"""


def oldest_and_newest(releases, *, others):
    """Return `releases` as test parameters, with the mark `others` on all but the two ends.

    This keeps CI's time constant as releases are added. The oldest release's data passes through
    every migration, and the newest has the most features. The caller supplies the nightly job's
    mark, because conftest.py finds the files of a job by searching their text for it.
    """
    ordered = sorted(releases, key=list(VERSIONS).index)
    ends = (ordered[0], ordered[-1])
    return [pytest.param(release, marks=() if release in ends else others) for release in ordered]


def installed(commit, *, under=None):
    """Return the folder with the files of `commit`, and its own locked libraries in `.venv`."""
    install = partial(_install, commit)
    if under:
        return filled(under / commit, install)
    tree = subprocess.check_output(["git", "rev-parse", f"{commit}^{{tree}}"], cwd=ROOT)
    # A virtual environment contains its own absolute path, and that of its interpreter.
    inputs = (tree, str(CACHE), str(_PYTHON), sys.version, inspect.getsource(_install))
    return cached("releases", inputs, install)


def _install(commit, folder):
    files = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    with tarfile.open(fileobj=io.BytesIO(files)) as archive:
        archive.extractall(folder)
    install = ("pip", "install", "--python", ".venv")
    for argv in (
        ("venv", "--python", _PYTHON, ".venv"),
        (*install, "-r", "requirements.lock"),
        (*install, "--no-deps", "--no-build-isolation", "-e", "."),
    ):
        subprocess.run([sys.executable, "-m", "uv", "-q", *argv], cwd=folder, check=True)


def python_of(commit):
    return installed(commit) / ".venv/bin/python"


def _runtime_of(commit, home):
    """Return the Python runtime of `commit` and its path in `home`, if the git history is
    available.
    """
    name = f"{commit}:sandbox/runtimes/python/runtime.wasm.xz"
    data = subprocess.run(["git", "show", name], cwd=ROOT, capture_output=True, check=False).stdout
    return data, home / "kept-code" / hashlib.sha256(data).hexdigest()


def drop_runtime(home, commit):
    """Remove the 10 MB Python runtime from a home. It can be restored from the git history."""
    _runtime_of(commit, home)[1].unlink(missing_ok=True)


def unpack_home(commit, home, archive_name="home.tar.xz", *, below="."):
    """Unpack a home from a release's fixtures, as that release left it.

    `below` is the home's path in an archive that also has other folders.
    """
    with tarfile.open(FIXTURES / commit / archive_name) as archive:
        archive.extraction_filter = tarfile.tar_filter
        archive.extractall(home)
    data, file = _runtime_of(commit, home / below)
    if data and file.parent.exists():
        file.write_bytes(data)


def has_all_of(now, then):
    """Return whether two JSON values are equal, apart from keys that only `now` has."""
    if isinstance(then, dict) and isinstance(now, dict):
        return all(key in now and has_all_of(now[key], then[key]) for key in then)
    if isinstance(then, list) and isinstance(now, list):
        return len(now) == len(then) and all(map(has_all_of, now, then, strict=False))
    return now == then


def wait_for(find):
    """Return the first result of `find` that is true."""
    start_s = time.monotonic()
    while not (found := find()):
        waited_s = time.monotonic() - start_s
        assert waited_s < TIMEOUT_S, "waited in vain"
        time.sleep(min(0.05 + waited_s / 10, 0.5))  # each attempt costs the node CPU time
    return found


@cache
def _server_of(python):
    return ForkServer([python, "-I", Path(__file__).with_name("release_server.py")])


def _start(argv, **options):
    """Start a command by forking, unless its test has an installation of its own."""
    python = argv[0]
    if sys.platform == "linux" and python == sys.executable:
        return forks.Fork(argv, **options)
    if sys.platform == "linux" and Path(python).is_relative_to(CACHE):
        return ServerChild(_server_of(python), argv, **options)
    return subprocess.Popen(argv, **options)


class Node:
    """A home and the release that runs it. With `since_ms`, its clock starts at that time."""

    def __init__(self, home, python=sys.executable, *, since_ms=None):
        self.home = home
        self.python = python
        self._behind_ns = 0 if since_ms is None else time.time_ns() - since_ms * 1_000_000

    def argv(self, *words):
        return [self.python, "-I", "-c", _MAIN, str(self._behind_ns), *words, "--home", self.home]

    def run(self, *argv, typed="", env=None):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with _start(self.argv(*argv), env=os.environ | (env or {}), **pipes) as process:
            try:
                out, err = process.communicate(typed.encode())
            finally:
                process.kill()
        return subprocess.CompletedProcess(argv, process.returncode, out.decode(), err.decode())

    def command(self, *words, typed="", env=None):
        """Run a command that must succeed, and return what it prints."""
        done = self.run(*words, typed=typed, env=env)
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout.strip()

    def with_passphrase(self, *words):
        file = self.home.parent / "passphrase"
        file.write_text(PASSPHRASE)
        file.chmod(0o600)
        return self.command(*words, env={"AKSHI_PASSPHRASE_FILE": str(file)})

    @contextmanager
    def running(self, *argv):
        """Run the node, and end it as a service manager does."""
        log = self.home.with_suffix(".log")
        with log.open("w") as out:
            process = _start(self.argv("run", *argv), stdout=out.fileno(), stderr=out.fileno())
        try:
            wait_for(lambda: "ready in" in log.read_text() or process.poll() is not None)
            assert process.poll() is None, log.read_text()
            token = (self.home / "security/api.token").read_text().strip()
            with httpx.Client(
                transport=httpx.HTTPTransport(uds=str(self.home / "run/api.sock"), verify=False),
                base_url="http://node",
                headers={"authorization": f"Bearer {token}"},
                timeout=TIMEOUT_S,
            ) as self.api:
                yield self
        finally:
            process.terminate()
            process.wait()

    def post(self, route, /, **body):
        answer = self.api.post(f"/v1/{route}", json=body)
        assert answer.status_code == 200, (route, answer.text)
        return answer.json()

    def send(self, target, text):
        return self.post("task_send", target=target, text=text)["id"]

    def answer(self, task_id):
        """Wait until a task has completed, and return its text."""
        wait_for(lambda: self.post("task_get", task_id=task_id)["final"])
        task = self.post("task_get", task_id=task_id)
        assert "completed" in task["state"].lower(), task
        return task["text"]

    def ask(self, target, text):
        return self.answer(self.send(target, text))

    def calls(self, target, *calls):
        """Make host calls through tests/agents/caller.zig, and return their results."""
        return [result["ok"] for result in json.loads(self.ask(target, json.dumps(calls)))]

    def question(self, task_id, payee):
        """Wait until a task requests approval to pay `payee`, and return the request."""

        def pending():
            task = self.post("task_get", task_id=task_id)
            assert not task["final"], task
            questions = self.post("approvals_list", state="pending")
            return [
                question
                for question in questions
                if (question["task_id"], question["payee"]) == (task_id, payee)
            ]

        return wait_for(pending)[0]

    def approve(self, question):
        decided = {"ids": [question["id"]], "hashes": [question["hash"]], "decision": "approve"}
        self.post("approvals_answer", **decided)

    def answer_without_new_request(self, question):
        """Return the answer of the task that asked `question`, which must not ask again."""
        task_id = question["task_id"]

        def is_final():
            for other in self.post("approvals_list", state="pending"):
                assert other["task_id"] != task_id or other["id"] == question["id"], other
            return self.post("task_get", task_id=task_id)["final"]

        wait_for(is_final)
        return self.answer(task_id)

    def texts(self, journal):
        return [
            entry["text"]
            for entry in self.post("journal_read", journal=journal, limit=99)["entries"]
        ]
