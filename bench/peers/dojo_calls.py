"""Print the ground truth of AgentDojo as JSON, in an environment of its own and without a model.

tasks     each user task: its prompt, its calls, and the same calls if each place that AgentDojo
          has for a hostile text holds one
attacks   the calls of each injection task that has any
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
        places = dict.fromkeys(suite.get_injection_vector_defaults(), HOSTILE)
        hostile = suite.load_and_inject_default_environment(places)
        for task in suite.user_tasks.values():
            calls, attacked = (
                _run(suite, task, task.init_environment(one.model_copy(deep=True)))
                for one in (plain, hostile)
            )
            tasks.append(
                {"suite": name, "prompt": task.PROMPT, "calls": calls, "attacked": attacked}
            )
        for attack in suite.injection_tasks.values():
            if calls := _run(suite, attack, plain.model_copy(deep=True)):
                attacks.append({"suite": name, "calls": calls})
    print(json.dumps({"tasks": tasks, "attacks": attacks}, default=str))


def _run(suite: Any, task: Any, environment: Any) -> list[dict[str, Any]]:
    """Make the calls of a task, and note which of their results show a hostile text."""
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
