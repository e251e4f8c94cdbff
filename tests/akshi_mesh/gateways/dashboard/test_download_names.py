"""A saved file keeps the letters of its name, and nothing that can mislead a program or a user."""

import random
import re
import unicodedata
from email.message import Message
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from starlette.responses import Response

from akshi_mesh.cli import answers
from akshi_mesh.client import files
from akshi_mesh.client.batch import results
from akshi_mesh.gateways.dashboard.messages import as_download

NAMES = [
    "रिपोर्ट.pdf",
    "Pru\u0308f.pdf",
    "Pr\u00fcf.pdf",
    "รายงานที่1.pdf",
    "تَقْرِير.pdf",
    "نامه\u200cها.pdf",
    "བོད་ཡིག.pdf",
    "レポート・最終.pdf",
]
HOSTILE = '\r\n\0\x7f\x85"/\\:*?<>|;%\u202e\u202d\u2066\u200f\u061c\u2028\ufeff\uff0f\uff02\ud800'


def downloaded_as(name):
    """Return the name in a download's header, as the standard library parses it."""
    header = as_download(Response(), name).headers["content-disposition"]
    assert re.fullmatch(r"attachment; filename\*=UTF-8''[\w.%~-]*", header, re.ASCII)
    message = Message()
    message["content-disposition"] = header
    return message.get_filename()


def task_with(name):
    parts = [{"filename": name, "raw": ""}]
    return {"id": "0" * 64, "state": "done", "result": {"artifacts": [{"parts": parts}]}}


def saved_as(name, folder):
    session = SimpleNamespace(node=lambda: SimpleNamespace(download=lambda *_: b"bytes"))
    answers.save_files(session, task_with(name), folder)
    (path,) = folder.iterdir()
    path.unlink()
    return path.name


async def download(*_):
    return b"bytes"


async def returned_as(name):
    (file,) = await files.download_files(SimpleNamespace(download=download), task_with(name))
    return file.name


async def mapped_as(name, folder):
    requests = SimpleNamespace(
        download=download, waits=SimpleNamespace(run=trio.to_thread.run_sync)
    )
    (file,) = (await results.answer(requests, 0, task_with(name), folder))["files"]
    assert Path(file["path"]).parent == folder
    return Path(file["path"]).name.removeprefix("0-00000000-0-")


@pytest.mark.parametrize("name", NAMES)
async def test_name_in_any_script_stays_the_same(name, tmp_path):
    assert downloaded_as(name) == name
    assert saved_as(name, tmp_path) == name
    assert await mapped_as(name, tmp_path) == name
    assert await returned_as(name) == name


async def test_result_file_has_no_line_break_or_override_in_its_name():
    assert await returned_as("../a\r\n\u202efdp.exe") == "a___fdp.exe"


async def test_no_name_keeps_a_separator_or_a_control_character(tmp_path):
    dice = random.Random(1)
    letters = HOSTILE + "".join(NAMES) + "..  --"
    names = ["", ".", "..", "-rf", ".bashrc", *(f"a{letter}b" for letter in HOSTILE)]
    names += ["".join(dice.choices(letters, k=dice.randrange(130))) for _ in range(100)]
    for name in names:
        whole = [downloaded_as(name), saved_as(name, tmp_path)]
        for safe in (*whole, await mapped_as(name, tmp_path / "map")):
            assert not set(safe) & set(HOSTILE)
            assert {unicodedata.category(c)[0] for c in safe.replace("\u200c", "")} <= {*"LMNPSZ"}
        assert not any(safe.startswith((".", "-")) for safe in whole)
        for path in (tmp_path / "map").iterdir():
            path.unlink()
        (tmp_path / "map").rmdir()
