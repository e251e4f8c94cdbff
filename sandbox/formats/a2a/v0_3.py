"""Translate A2A JSON-RPC messages from 0.3 to 1.0 (`new_…`) and back (`old_…`).

A server calls `new_params` and `old_result`; a client calls `old_params` and `new_result`. Methods
always use their 1.0 names. `data` and `metadata` values pass through unchanged. Validation is left
to the 1.0 parsers, and an unexpected structure raises one of WRONG_SHAPE.

Source: A2A 0.3.0, sections 6 and 7; the types in a2a-sdk 0.3.26.
"""

from typing import Any, Final

from sandbox.formats.a2a.protocol import METHODS, RPC, RUNNING, Json, word_of

NEW_METHODS: Final = {old: new for new, (_, old) in METHODS.items() if old}
OLD_METHODS: Final = {new: old for old, new in NEW_METHODS.items()}
_SENDS: Final = ("SendMessage", "SendStreamingMessage")
_FILE: Final = {"bytes": "raw", "uri": "url", "mimeType": "mediaType", "name": "filename"}
_EVENTS: Final = {
    "task": "task",
    "message": "message",
    "status-update": "statusUpdate",
    "artifact-update": "artifactUpdate",
}
_WRAPPED: Final = "data_part_compat"  # a2a-sdk's marker for data that is not an object


# --- for servers ----------------------------------------------------------------------------------


def new_params(method: str, params: Json) -> Json:
    """Convert request parameters from A2A 0.3 to 1.0."""
    if method in _SENDS:
        options = _without(params.get("configuration") or {})
        options["returnImmediately"] = options.pop("blocking", True) is False
        if push := options.pop("pushNotificationConfig", None):
            options["taskPushNotificationConfig"] = _new_push(push)
        return _without(params) | {"message": _new(params["message"]), "configuration": options}
    if method == "CreateTaskPushNotificationConfig":
        return _new_push(params["pushNotificationConfig"]) | {"taskId": params.get("taskId")}
    if "PushNotification" in method:
        return {"taskId": params.get("id"), "id": params.get("pushNotificationConfigId")}
    return params


def is_mixed(params: Json) -> bool:
    """Return whether a 0.3 message contains 1.0-style parts, as fasta2a 2 sends."""
    return any("kind" not in part for part in params.get("message", {}).get("parts", ()))


def old_result(method: str, result: Json, *, is_mixed: bool = False) -> Any:
    """Convert a result or stream event from A2A 1.0 to 0.3.

    With `is_mixed`, the result is repeated under its 1.0 key, such as `task`.
    """
    match method:
        case "GetTask" | "CancelTask":
            return _old(result, "task")
        case "CreateTaskPushNotificationConfig" | "GetTaskPushNotificationConfig":
            return _old_push(result)
        case "ListTaskPushNotificationConfigs":
            return [_old_push(push) for push in result["configs"]]
        case "DeleteTaskPushNotificationConfig":
            return None
    kind = next(old for old, new in _EVENTS.items() if new in result)
    event = result[_EVENTS[kind]]
    found = _old(event, kind)
    if kind == "status-update":
        found["final"] = event["status"]["state"] not in RUNNING
    return found | {_EVENTS[kind]: found} if is_mixed else found


def old_notification(event: Json) -> Json:
    """Convert an A2A 1.0 task or status event to the body of a 0.3 push notification.

    In 0.3, that body is always a Task.
    """
    if update := event.get("statusUpdate"):
        task = {"id": update["taskId"], **_without(update, "taskId")}
        return _old(task, "task")
    return _old(event["task"], "task")


def with_old_fields(card: Json, url: str) -> Json:
    """Add the fields that 0.3 clients need to a 1.0 card, with `url` as their endpoint."""
    found = card | {"url": url, "preferredTransport": RPC, "protocolVersion": "0.3.0"}
    if "securitySchemes" in card:
        found["securitySchemes"] = {
            name: scheme | {"type": "http", **scheme["httpAuthSecurityScheme"]}
            for name, scheme in card["securitySchemes"].items()
        }
        found["security"] = [
            {name: scopes["list"] for name, scopes in requirement["schemes"].items()}
            for requirement in card["securityRequirements"]
        ]
    return found


# --- for clients ----------------------------------------------------------------------------------


def old_params(method: str, params: Json) -> Json:
    """Convert the parameters of a message or task request from A2A 1.0 to 0.3."""
    if method not in _SENDS:
        return params
    options = dict(params.get("configuration", {}))
    options["blocking"] = not options.pop("returnImmediately", False)
    options.setdefault("acceptedOutputModes", [])  # required by 0.2 servers
    return params | {"message": _old(params["message"], "message"), "configuration": options}


def new_result(method: str, result: Json) -> Json:
    """Convert a message or task result from A2A 0.3 to 1.0."""
    if method not in _SENDS:
        return _new(result)
    kind = result.get("kind") or ("task" if "status" in result else "message")
    return {_EVENTS[kind]: _new(result)}


# --- messages, tasks, updates, statuses and artifacts ---------------------------------------------


def _new(item: Json) -> Json:
    found = _without(item, "kind", "final")
    for key, value in found.items():
        if key == "role":
            found[key] = f"ROLE_{value.upper().removeprefix('ROLE_')}"
        elif key == "state":
            state = value.replace("unknown", "unspecified").replace("-", "_")
            found[key] = f"TASK_STATE_{state.upper()}"
        elif key == "parts":
            found[key] = [_new_part(part) for part in value]
        elif key in {"status", "message", "artifact"}:
            found[key] = _new(value)
        elif key in {"history", "artifacts"}:
            found[key] = [_new(entry) for entry in value]
    return found


def _old(item: Json, kind: str = "") -> Json:
    """Convert an object from A2A 1.0 to 0.3. `kind` is its 0.3 discriminator, if any."""
    found = dict(item)
    for key, value in item.items():
        if key == "role":
            found[key] = value.removeprefix("ROLE_").lower()
        elif key == "state":
            found[key] = word_of(value).replace("unspecified", "unknown")
        elif key == "parts":
            found[key] = [_old_part(part) for part in value]
        elif key in {"status", "message", "artifact"}:
            found[key] = _old(value, "message" if key == "message" else "")
        elif key in {"history", "artifacts"}:
            found[key] = [_old(entry, "message" if key == "history" else "") for entry in value]
    if kind not in {"", "message"}:
        found.setdefault("contextId", "")  # required in 0.3
    return found | ({"kind": kind} if kind else {})


def _new_part(part: Json) -> Json:
    found = _without(part, "kind", "file")
    file = _without(part.get("file") or {})
    found |= {new: file[old] for old, new in _FILE.items() if old in file}
    if "data" in found and found.get("metadata", {}).get(_WRAPPED):
        found["data"] = found["data"]["value"]
        rest = {key: value for key, value in found.pop("metadata").items() if key != _WRAPPED}
        if rest:
            found["metadata"] = rest
    return found


def _old_part(part: Json) -> Json:
    found = {key: part[key] for key in ("text", "data", "metadata") if key in part}
    if "text" in part:
        return found | {"kind": "text"}
    if "data" not in part:
        file = {old: part[new] for old, new in _FILE.items() if new in part}
        return found | {"kind": "file", "file": file}
    if not isinstance(part["data"], dict):
        found["data"] = {"value": part["data"]}
        found["metadata"] = part.get("metadata", {}) | {_WRAPPED: True}
    return found | {"kind": "data"}


def _new_push(push: Json) -> Json:
    found = _without(push)
    if auth := found.get("authentication"):
        scheme = next(iter(auth["schemes"]), "")
        found["authentication"] = {"scheme": scheme, "credentials": auth.get("credentials")}
    return found


def _old_push(push: Json) -> Json:
    found = _without(push, "taskId")
    if "authentication" in push:
        found["authentication"] = {"schemes": [push["authentication"]["scheme"]]}
    return {"taskId": push["taskId"], "pushNotificationConfig": found}


def _without(item: Json, *keys: str) -> Json:
    return {key: value for key, value in item.items() if key not in keys and value is not None}
