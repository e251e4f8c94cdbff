"""Run the steps of `tests/record_cases.py` through `akshi-node records`."""

import json

# A command prints a refusal's message, but not its reason.
REASONS = {
    "it was deleted": "deleted",
    "it was erased": "erased",
    "a conflict in": "conflict",
    "would overwrite the operations": "conflict",
}


def run_step(node, journal, step, notes=None):
    """Run one step on a node of `tests.promises.world`, and return its result as JSON."""
    command, options, arguments = _command_line(step)
    done = node.type("records", command, "--json", *options, "--", journal, *arguments)
    if notes is not None:
        notes.append(done.err)
    if done.code and command == "get" and "has no record" in done.err:
        return None
    if done.code:
        assert "Traceback" not in done.err, done
        reasons = (reason for words, reason in REASONS.items() if words in done.err)
        return {"refused": next(reasons, "invalid")}
    match step["verb"]:
        case "update":
            return sorted(done.objects[0]["fields"])
        case "get":
            return done.objects[0]["value"]
        case "find":
            return [record["id"] for record in done.objects]
        case "count" | "sum" as total:
            return done.objects[0][total]
    return None


def _command_line(step):
    conditions = [
        f"{json.dumps(field)} {operator} {json.dumps(value)}"
        for field, operator, value in step.get("conditions", ())
    ]
    match step["verb"]:
        case "update":
            flags = [f"--{name}" for name in ("force", "replace") if step.get(name)]
            options = [*flags, *_operations(step.get("apply", {}))]
            return "update", options, [step["id"], json.dumps(step["fields"])]
        case "find":
            options = [f"--order-by={step.get('order_by', '')}", f"--limit={step.get('limit', 50)}"]
            return "find", options, conditions
        case "count":
            return "find", ["--count"], conditions
        case "sum":
            return "find", [f"--sum={step['field']}"], conditions
    return step["verb"], [], [step["id"]]


def _operations(apply):
    for name, operation in apply.items():
        if "add" in operation:
            yield f"--add={name}:={json.dumps(operation['add'])}"
        for member, is_included in operation.get("members", {}).items():
            yield f"--{'include' if is_included else 'exclude'}={name}={member}"
