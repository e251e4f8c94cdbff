"""Turn an ended task into a `MapResult` that stays complete after the node deletes the task."""

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from akshi_mesh.client.batch.api import MapResult
from akshi_mesh.client.batch.json_text import JsonText
from akshi_mesh.client.errors import InvalidResult
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.client.values import ResultReader
from identity import strict_json
from identity.blobs import kind_of
from sandbox.formats.file_names import for_saving
from sync.tasks.states import TaskState


def failure(
    index: int, task_id: str | None, code: str, why: str, state: str = TaskState.FAILED.value
) -> MapResult:
    return {"index": index, "id": task_id, "state": state, "error": why, "code": code}


async def answer(
    requests: RequestSender, index: int, task: Mapping[str, Any], folder: Path
) -> MapResult:
    """Download a completed task's answer for the state file, and save its files in `folder`."""
    result: MapResult = {"index": index, "id": task["id"], "state": task["state"]}
    artifacts = (task["result"] or {}).get("artifacts", ())
    texts = []
    values = []
    for number, part in enumerate(part for artifact in artifacts for part in artifact["parts"]):
        kind = kind_of(part)
        content = b"" if kind == "url" else await requests.download(task["id"], part)
        if kind == "text":
            texts.append(content.decode(errors="replace"))
        elif kind == "data":
            values.append(content.decode(errors="replace"))
            strict_json.check(values[-1])
        else:
            file = {"name": part.get("filename", ""), "media_type": part.get("mediaType", "")}
            if kind == "url":
                file["url"] = part["url"]
            else:
                name = for_saving(file["name"][-50:], ".-")  # the agent chose it
                path = folder / f"{index}-{task['id'][:8]}-{number}-{name or 'file'}"
                await requests.waits.run(partial(_save, path, content))
                file["path"] = str(path)
            result.setdefault("files", []).append(file)
    if values:
        result["data"] = JsonText(f"[{','.join(values)}]" if len(values) > 1 else values[0])
    if texts or not (values or "files" in result):
        result["text"] = "\n".join(texts)
    return result


def with_value(result: MapResult, reader: ResultReader) -> MapResult:
    """Return a completed `result` with its `value`, or as a failure that keeps the answer."""
    if reader.returns is str and "text" in result and "data" not in result:
        return {**result, "value": result["text"]}
    part = {"data": result["data"]} if "data" in result else {"text": result.get("text", "")}
    try:
        return {**result, "value": reader.read(result, [part])}
    except InvalidResult as mismatch:
        return result | failure(result["index"], result["id"], "invalid-result", str(mismatch))


def _save(path: Path, content: bytes) -> None:
    path.parent.mkdir(exist_ok=True)
    with path.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
