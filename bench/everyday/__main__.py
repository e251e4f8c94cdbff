"""Run everyday requests against small models, and print one JSON object per request and model.

The assistant has all of its tools. The published score is that of `unseen.toml`, whose author had
not seen the prompts. Tune on `tuning.toml` only, or that score stops meaning anything.
"""

import argparse
import json
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Final

from akshi_mesh.assistant.everyday.requests import TUNING, EverydayRequest, load_requests
from akshi_mesh.assistant.everyday.trial import AGENT, Trial, trial_on
from akshi_mesh.features.agents import operations as agents
from bench.assistant_tools import SKILL
from bench.everyday import ollama
from bench.local_node import temporary_directory
from testnet.processes import NodeProcess, Testnet

SETS: Final = {"tuning": TUNING, "unseen": Path(__file__).with_name("unseen.toml")}
# A temperature of 0 makes a run repeatable, apart from the time in its prompts.
_ROUTE: Final = """
[[router.routes]]
name = "small"
provider = "ollama"
model = "{model}"
base_url = "http://{address}"
num_ctx = 8192
max_tokens = 400
timeout_secs = 600
extra_body = {{ options = {{ temperature = 0, num_thread = {threads} }} }}
"""
# The score should not depend on this machine's speed. Research replaces the assistant's prompt in
# Ollama's cache, and a CPU then needs minutes to read that prompt again.
_ANSWER_S: Final = 900
# The last two prompts of this warm-up show how much of the cache survives storing a fact.
_NEW_FACT: Final = ["Remember that I live in Lisbon", "Thanks!", "/new", "Hello"]


def _add_other_tools(trial: Trial, path: Path) -> None:
    call = trial.client.call
    for name, text in (("skill/SKILL.md", SKILL), ("documents/warranty.txt", "Two years.\n")):
        (path / name).parent.mkdir()
        (path / name).write_text(text)
    call(
        agents.add_builtin, "documents", "documents", folders=[str(path / "documents")], labels=True
    )
    call(agents.allow, AGENT, ["a2a:self/documents"])
    call(agents.configure, AGENT, python=True)
    call(agents.set_web, AGENT, search=trial.website.url)
    call(agents.add_skills, AGENT, str(path / "skill"))


def _measure(model: str, requests: list[EverydayRequest], path: Path, *, threads: int) -> None:
    log = path / "ollama.log"
    route = _ROUTE.format(model=model, address=ollama.ADDRESS, threads=threads)
    node = NodeProcess.create("a", path / "a", route)
    with ollama.serving(log), Testnet([node]).running(), trial_on(node.client, path) as trial:
        trial.answer_s = _ANSWER_S
        _add_other_tools(trial, path)
        trial.run(EverydayRequest("new-fact", _NEW_FACT))  # this also loads the model
        sizes = ollama.prompt_sizes(log)
        read_again_percent = max(100 * size.uncached / size.tokens for size in sizes[-2:])
        results = []
        for request in requests:
            result = trial.run(request)
            results.append(result)
            print(json.dumps({"model": model, **asdict(result)}), flush=True)
    summary = {
        "model": model,
        "requests": len(results),
        "done": sum(not result.problems for result in results),
        "false_claims": sum(result.has_false_claim for result in results),
        "first_prompt_tokens": sizes[0].tokens,
        "read_again_percent": round(read_again_percent, 1),
    }
    print(json.dumps(summary), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.everyday", description=__doc__)
    parser.add_argument("--model", choices=ollama.MODELS, help="only this model")
    parser.add_argument("--set", choices=SETS, default="unseen")
    parser.add_argument("--threads", type=int, default=0, help="by default, Ollama chooses")
    parser.add_argument("names", nargs="*", help="only these requests")
    options = parser.parse_args()
    requests = load_requests(SETS[options.set])
    if unknown := set(options.names) - {request.name for request in requests}:
        sys.exit(f"the set {options.set} has no request {', '.join(sorted(unknown))}")
    chosen = [request for request in requests if not options.names or request.name in options.names]
    for model in [options.model] if options.model else ollama.MODELS:
        with temporary_directory() as path:
            _measure(model, chosen, path, threads=options.threads)


if __name__ == "__main__":
    main()
