"""The tests' cache of build output never returns an incomplete or outdated folder."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests import build_cache
from tests.build_cache import cached


@pytest.fixture(autouse=True)
def _empty_cache(tmp_path, monkeypatch):
    monkeypatch.setattr(build_cache, "CACHE", tmp_path)


def test_concurrent_callers_fill_one_folder_for_each_input():
    folders = []

    def fill(folder):
        folders.append(folder)
        time.sleep(0.01)

    with ThreadPoolExecutor() as pool:
        found = set(pool.map(lambda key: cached("kind", key, fill), [["a", "b"], ["ab"]] * 4))
    assert len(found) == len(folders) == 2


def test_interrupted_folder_is_filled_again_from_scratch():
    def fail(folder):
        (folder / "half").touch()
        raise InterruptedError

    with pytest.raises(InterruptedError):
        cached("kind", [], fail)
    folder = cached("kind", [], lambda folder: (folder / "whole").touch())
    assert [path.name for path in folder.glob("[!.]*")] == ["whole"]


def test_only_unused_folders_are_removed():
    old, used = (cached("kind", [name], print) for name in ("old", "used"))
    for marker in (*old.iterdir(), *used.iterdir()):
        os.utime(marker, (0, 0))
    cached("kind", ["used"], print)
    assert (old.exists(), used.exists()) == (False, True)
