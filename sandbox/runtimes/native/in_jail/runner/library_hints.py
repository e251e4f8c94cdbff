"""Hints for failures whose cause a library's own message does not name. This runs in the jail."""

import os
import re
import shlex
import sys
import traceback
from collections.abc import Iterator

_MODEL = re.compile(r"\w[\w./-]{0,199}", re.ASCII)  # a sender may have chosen the name
_DOWNLOADS = ("huggingface_hub.file_download", "huggingface_hub._snapshot_download")
_CAUSES_MAX = 20


def library_hint(bug: BaseException, main: str) -> str:
    """Return a line to append to the traceback of `bug`, or "". `main` is the agent's module."""
    for cause in _causes(bug):
        if "failed to map segment" in str(cause) and os.statvfs(sys.prefix).f_flag & os.ST_NOEXEC:
            return (
                "\nhint: the agent's libraries are on a disk that is mounted noexec; move the "
                "folder .NAME-environments, which is beside the node's home NAME, to another disk, "
                "and leave a symlink in its place"
            )
        if model := _missing_model(cause):
            command = shlex.join(["hf", "download", model, "--cache-dir", f"{main}.tier2.hf"])
            return (
                f"\nhint: to give the agent this model, run `HF_HUB_DISABLE_SYMLINKS=1 {command}` "
                f"in the folder of {main}.py, and add or reload the agent"
            )
    if type(bug).__name__ == "PackageNotFoundError":
        return (
            "\nhint: if that is the agent's own project, pass its directory as the agent, and give "
            "its pyproject.toml a [build-system] and a static `version`"
        )
    return ""


def _causes(bug: BaseException) -> Iterator[BaseException]:
    cause: BaseException | None = bug
    for _ in range(_CAUSES_MAX):  # the chain can be a cycle
        if cause is not None:
            yield cause
            cause = cause.__cause__ or cause.__context__


def _missing_model(failure: BaseException) -> str:
    """Return the model whose download has failed. No message has its name, but the frames do."""
    for frame, _ in traceback.walk_tb(failure.__traceback__):
        if frame.f_globals.get("__name__") in _DOWNLOADS:
            name = frame.f_locals.get("repo_id")
            is_model = frame.f_locals.get("repo_type") in (None, "model")
            if is_model and isinstance(name, str) and _MODEL.fullmatch(name):
                return name
    return ""
