"""The other agents of a test, which `akshi.a2a` reaches."""

import json
import secrets
from collections.abc import Callable, Mapping
from typing import Any

from akshi_testing._abi import FAILURE_CODES, SILENT, Failed, Refusal, _Silent, message_of
from akshi_testing._loading import import_sdk

Agents = Mapping[str, Callable[[Any], object] | _Silent]
_WORKING = "TASK_STATE_WORKING"


class MockAgents:
    """Answers each subtask when it is sent, or never. `elapse` lets milliseconds pass."""

    def __init__(self, agents: Agents, elapse: Callable[[object, int], None]) -> None:
        self._agents = agents
        self._elapse = elapse
        self._tasks: dict[str, dict[str, Any]] = {}

    def handlers(self) -> dict[str, Callable[..., str]]:
        return {"a2a.send": self._send, "a2a.wait": self._wait, "a2a.cancel": self._cancel}

    def _send(self, target: str, parts: str) -> str:
        from akshi_schema.convert import data_in, to_json

        if target not in self._agents:
            raise Refusal("not-allowed", f"the test has no agent {target!r}")
        akshi = import_sdk()
        agent = self._agents[target]
        task_id = secrets.token_hex(32)
        task = self._tasks[task_id] = {"id": task_id, "status": {"state": _WORKING}}
        try:
            result = agent if agent is SILENT else agent(data_in(akshi._loaded(json.loads(parts))))
        except akshi.GiveUp as failure:
            kinds = (kind.__name__ for kind in type(failure).__mro__)
            code = next(filter(None, map(FAILURE_CODES.get, kinds)), Failed.code)
            task["status"] = {"state": "TASK_STATE_FAILED", "message": message_of(str(failure))}
            task["metadata"] = {"code": code}
            return task_id
        if result is not SILENT:
            task["status"] = {"state": "TASK_STATE_COMPLETED"}
            task["artifacts"] = [{"parts": [{"data": to_json(result)}]}]
        return task_id

    def _wait(self, task_ids: str, timeout_ms: int) -> str:
        ids = json.loads(task_ids)
        if isinstance(ids, dict) and "all" in ids:
            if all(task["status"]["state"] != _WORKING for task in map(self._task, ids["all"])):
                return "true"
            ids = []
        for task in map(self._task, ids):
            if task["status"]["state"] != _WORKING:
                return json.dumps(task)
        self._elapse(task_ids, timeout_ms)
        return "null"

    def _cancel(self, task_id: str) -> str:
        task = self._task(task_id)
        if task["status"]["state"] == _WORKING:
            task["status"] = {"state": "TASK_STATE_CANCELED"}
            task["metadata"] = {"code": "cancelled"}
        return ""

    def _task(self, task_id: str) -> dict[str, Any]:
        if task_id not in self._tasks:
            raise Refusal("invalid", f"{task_id!r} is not a subtask of this task")
        return self._tasks[task_id]
