"""Each everyday request starts with an assistant that has no earlier conversations."""

from datetime import UTC, datetime
from types import SimpleNamespace

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.everyday.requests import EverydayRequest
from akshi_mesh.assistant.everyday.trial import Trial
from akshi_mesh.features.task import operations as tasks


def test_conversation_that_was_deleted_with_its_parent_does_not_end_the_trial(tmp_path):
    stored = ["parent", "delegated", "other"]

    def call(operation, *arguments, **_):
        if operation is tasks.conversations:
            return [{"target": "self/agent", "context_id": name} for name in stored]
        if operation is tasks.forget:
            name = arguments[1]
            if name not in stored:
                raise NotFound(f"no conversation {name!r}")
            stored.remove(name)
            if name == "parent":
                stored.remove("delegated")
        return None

    trial = Trial(SimpleNamespace(call=call), tmp_path, SimpleNamespace())
    trial._prepare(EverydayRequest("next", ["Hello"]), datetime.now(UTC))
    assert stored == []
