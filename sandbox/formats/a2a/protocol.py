"""A2A 1.0 constants and JSON-RPC envelopes.

Source: A2A 1.0.0, sections 3.6 (versions), 4.1.3 (states), 5.3 (methods) and 9 (JSON-RPC).
"""

from typing import Any, Final

Json = dict[str, Any]

V1_0: Final = "1.0"
V0_3: Final = "0.3"  # assumed if a request specifies no version
VERSION_HEADER: Final = "a2a-version"
RPC: Final = "JSONRPC"
REST: Final = "HTTP+JSON"

# `sync/tasks/states.py` has the states as the node stores them; a test compares the two.
WORKING: Final = "TASK_STATE_WORKING"
INPUT_REQUIRED: Final = "TASK_STATE_INPUT_REQUIRED"
COMPLETED: Final = "TASK_STATE_COMPLETED"
REJECTED: Final = "TASK_STATE_REJECTED"
FAILED: Final = frozenset({"TASK_STATE_FAILED", "TASK_STATE_CANCELED", "TASK_STATE_AUTH_REQUIRED"})
RUNNING: Final = frozenset({"TASK_STATE_SUBMITTED", WORKING})  # needs no input from the sender

# Each method with its route in HTTP+JSON, and its name in version 0.3.
METHODS: Final = {
    "SendMessage": ("POST message:send", "message/send"),
    "SendStreamingMessage": ("POST message:stream", "message/stream"),
    "GetTask": ("GET tasks/{id}", "tasks/get"),
    "ListTasks": ("GET tasks", None),
    "CancelTask": ("POST tasks/{id}:cancel", "tasks/cancel"),
    "SubscribeToTask": ("POST tasks/{id}:subscribe", "tasks/resubscribe"),
    "CreateTaskPushNotificationConfig": (
        "POST tasks/{taskId}/pushNotificationConfigs",
        "tasks/pushNotificationConfig/set",
    ),
    "GetTaskPushNotificationConfig": (
        "GET tasks/{taskId}/pushNotificationConfigs/{id}",
        "tasks/pushNotificationConfig/get",
    ),
    "ListTaskPushNotificationConfigs": (
        "GET tasks/{taskId}/pushNotificationConfigs",
        "tasks/pushNotificationConfig/list",
    ),
    "DeleteTaskPushNotificationConfig": (
        "DELETE tasks/{taskId}/pushNotificationConfigs/{id}",
        "tasks/pushNotificationConfig/delete",
    ),
    "GetExtendedAgentCard": ("GET extendedAgentCard", "agent/getAuthenticatedExtendedCard"),
}
# The parsers in this package raise one of these if the JSON has an unexpected structure.
WRONG_SHAPE: Final = (AttributeError, LookupError, TypeError, ValueError)


def word_of(state: str) -> str:
    """Return a task state in the lowercase form used for display and by A2A 0.3.

    >>> word_of("TASK_STATE_INPUT_REQUIRED")
    'input-required'
    """
    return state.removeprefix("TASK_STATE_").lower().replace("_", "-")


def rpc_request(method: str, params: Json) -> Json:
    """Build a JSON-RPC request. The ID is fixed, so send only one at a time per connection."""
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def rpc_result(request_id: object, result: object) -> Json:
    return {"jsonrpc": "2.0", "id": request_id, "result": result}


def rpc_error(request_id: object, error: Json) -> Json:
    return {"jsonrpc": "2.0", "id": request_id, "error": error}
