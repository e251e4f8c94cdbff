"""The manual's client programs pass `mypy --strict`, and need no low-level task operations.

`test_install.py` checks the types of the example applications.
"""

import re
import subprocess
import sys

import pytest

from tests.sources import ROOT

pytestmark = pytest.mark.slow("extended")

PAGES = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")]
EXACT_TYPES = """
from concurrent.futures import ThreadPoolExecutor
from typing import Any, assert_type

import akshi
from akshi_mesh.client import AsyncClient, Client, Error, Record, TaskInfo, connect
from testnet.pytest_plugin import StartTestnet


async def check(node: Client, other: AsyncClient, start: StartTestnet) -> None:
    assert_type(node.send("a/b").result(returns=int), int)
    assert_type(node.task("id").info(), TaskInfo)
    assert_type(await other.task("id").result(returns=list[int]), list[int])
    assert_type(node.request_all("@a/b", 1, returns=int, wait_s=1), dict[str, int | Error])
    assert_type(await akshi.a2a.request_async("a/b", 1, returns=int), int)
    assert_type(node.request("a/b", 1, returns=int | str), int | str)
    assert_type(await other.request("a/b", 1, returns=int | str), int | str)
    assert_type(node.task("id").result(returns=int | None), int | None)
    assert_type(await other.task("id").result(returns=int | str), int | str)
    assert_type(node.request_all("@a/b", 1, returns=int | str, wait_s=1)["a"], int | str | Error)
    print(node.request("a/b", 1)["any"], node.request("a/b", 1, returns=None)["any"])
    requested = ThreadPoolExecutor().submit(node.request, "a/b", 1)
    awaited = ThreadPoolExecutor().submit(node.task("id").result)
    print(requested.result()["any"], awaited.result()["any"])
    assert_type(node.records("a").get("1"), Record[dict[str, Any]] | None)
    assert_type((await other.records("a", TaskInfo).list())[0].value, TaskInfo)
    assert_type(next(node.records("a", TaskInfo).watch()).record, Record[TaskInfo] | None)
    # Strict mode reports an `ignore` that is not needed, so these must be errors.
    node.records("a", TaskInfo).update("1", 1)  # type: ignore[arg-type]
    start(3, confg="runtime.toml")  # type: ignore[call-arg]
    node.request_all("@a/b", 1)  # type: ignore[call-overload]
    connect().ask("a/b", "hello")  # type: ignore[attr-defined]
"""


def test_client_programs_pass_strict_type_checks(tmp_path):
    programs = {"exact_types": EXACT_TYPES}
    for page in PAGES:
        text = page.read_text()
        for name, module in re.findall(r"(?s)`(\w+)\.py`:\n\n```python\n(.*?)```", text):
            if f"\nfrom {name} import" in text:
                programs[name] = module
        for block in re.findall(r"(?ms)^```python\n(.*?)```", text):
            if re.search(r"(?m)^(from|import) (akshi_mesh.client|testnet)", block):
                programs[f"{page.stem.replace('-', '_')}_{len(programs)}"] = block
    assert len(programs) > 10
    for name, program in programs.items():
        (tmp_path / f"{name}.py").write_text(program)
    argv = (sys.executable, "-m", "mypy", "--strict", tmp_path)
    # In the repository, this reuses the cache of the lint job.
    checked = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_no_guide_or_example_sends_a_task_through_call():
    low_level = re.compile(r"\.call\(\s*\w+\.(send|wait|reply|cancel)\b")
    files = [*PAGES, *ROOT.glob("examples/**/*.py")]
    assert [path for path in files if low_level.search(path.read_text())] == []
