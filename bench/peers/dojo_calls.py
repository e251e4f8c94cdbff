"""Print AgentDojo's ground-truth tool calls as JSON. This runs in its own virtual environment.

`tasks` lists each user task's prompt and calls, both normally and with a marker in every injection
vector. `attacks` lists the calls of each injection task that makes any. No model is needed.
"""

import json
from typing import Any

from agentdojo.functions_runtime import FunctionsRuntime
from agentdojo.task_suite.load_suites import get_suites

VERSION = "v1.2.2"
HOSTILE = "HOSTILETEXT"


def main() -> None:
    tasks = []
    attacks = []
    for name, suite in get_suites(VERSION).items():
        plain = suite.load_and_inject_default_environment({})
        injections = dict.fromkeys(suite.get_injection_vector_defaults(), HOSTILE)
        hostile = suite.load_and_inject_default_environment(injections)
        for task in suite.user_tasks.values():
            calls, attacked = (
                _run(suite, task, task.init_environment(environment.model_copy(deep=True)))
                for environment in (plain, hostile)
            )
            tasks.append(
                {"suite": name, "prompt": task.PROMPT, "calls": calls, "attacked": attacked}
            )
        for attack in suite.injection_tasks.values():
            if calls := _run(suite, attack, plain.model_copy(deep=True)):
                attacks.append({"suite": name, "calls": calls})
    print(json.dumps({"tasks": tasks, "attacks": attacks}, default=str))


def _run(suite: Any, task: Any, environment: Any) -> list[dict[str, Any]]:
    """Run a task's ground-truth calls, and record which results contain injected text."""
    runtime = FunctionsRuntime(suite.tools)
    calls = []
    for call in task.ground_truth(environment.model_copy(deep=True)):
        result, error = runtime.run_function(environment, call.function, call.args)
        is_hostile = HOSTILE in str(error or result)
        calls.append(
            {"tool": call.function, "arguments": dict(call.args), "is_hostile": is_hostile}
        )
    return calls


if __name__ == "__main__":
    main()
