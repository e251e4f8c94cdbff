"""Distinguish the tasks sent by `task checkout` and `task push` from the user's messages."""

from collections.abc import Mapping, Sequence
from typing import Any

from akshi_mesh.features.task.operations import Turn
from sandbox.runtimes.native.in_jail.acp.akshi_git import KEY


def is_git_request(turn: Turn) -> bool:
    """Return whether a conversation message starts a task that requests a git fetch or push."""
    return turn["kind"] == "task" and is_git_message(turn["message"])


def is_git_message(message: Mapping[str, Any]) -> bool:
    """Return whether a task's A2A Message requests a git fetch or push."""
    return _git_metadata(message) is not None


def shown_turns(turns: Sequence[Turn]) -> list[Turn]:
    """Return a conversation's messages for display, without those of git fetch and push tasks.

    A push is still shown if it succeeded and moved an existing branch to a new commit.
    """
    answers = {turn["task_id"]: turn for turn in turns if turn["kind"] == "answer"}
    hidden = {
        request["task_id"]
        for request in filter(is_git_request, turns)
        if not _has_pushed(request, answers.get(request["task_id"]))
    }
    return [turn for turn in turns if turn["task_id"] not in hidden]


def _has_pushed(request: Turn, answer: Turn | None) -> bool:
    parts = answer["message"]["parts"] if answer else []
    match _git_metadata(request["message"]), list(map(_git_metadata, parts)):
        case {"push": {"commit": commit, "on": on}}, [{"tip": tip}, *_]:
            return bool(on and on != commit and tip == commit)
        case _:
            return False


def _git_metadata(holder: Mapping[str, Any]) -> object:
    metadata = holder.get("metadata")
    return metadata.get(KEY) if isinstance(metadata, dict) else None
