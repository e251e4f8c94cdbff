"""Measure boto3 in a jail, beside the same code outside it, on a link of 100 Mbit/s."""

import functools
import shutil
import subprocess
from importlib import import_module
from typing import Final

from bench.figure import Promise, Sample
from bench.local_node import peak_mib, temporary_directory
from bench.node_commands import pid_of, run_command
from bench.peers import contest
from bench.real_work import AGENTS
from testnet.processes import NodeProcess, Testnet

SIZE_MB: Final = 500
MBIT_PER_S: Final = 100
_PLAIN_MOVER: Final = "import sys, s3_mover; print(s3_mover.measure(sys.argv[1]))"
_ACTIONS: Final = ("write", "read")


def _measure(size_mb: int) -> dict[str, Sample]:
    seaweed = import_module("tests.seaweed")  # The tests are available only in a source checkout.
    link_to = import_module("tests.services.s3_link").link_to
    key = seaweed.KEY
    with (
        temporary_directory() as folder,
        seaweed.running_seaweed() as server,
        link_to(server.url, MBIT_PER_S) as (_, url),
    ):
        server.put("parts")
        source = shutil.copy(AGENTS / "s3_mover.py", folder)
        (folder / "requirements.txt").write_text("\n".join(contest.REQUIREMENTS["boto3"]))
        node = NodeProcess.create("node", folder / "node", "")
        agent = ("--name", "agent", "--tier", "2", "--no-labels", "--no-trial")
        run_command(node, "agents", "add", str(source), *agent)
        grant = ("s3://parts/", "--url", url, "--region", seaweed.REGION, "--write")
        run_command(node, "agents", "allow", "agent", *grant, typed=f"{key.id}:{key.secret}")
        variables = {
            "AWS_ACCESS_KEY_ID": key.id,
            "AWS_SECRET_ACCESS_KEY": key.secret,
            "AWS_DEFAULT_REGION": seaweed.REGION,
            "AWS_ENDPOINT_URL_S3": url,
        }

        def jailed(request: str) -> float:
            return float(node.client.ask("self/agent", request))

        def outside(request: str) -> float:
            command = [contest.environment("boto3"), "-c", _PLAIN_MOVER, request]
            return float(subprocess.check_output(command, cwd=folder, env=variables))

        with Testnet([node]).running():
            for action in _ACTIONS:
                jailed(f"{action} {max(1, size_mb // 10)}")
            before_mib = peak_mib(pid_of(node))
            samples = {
                action: Sample(jailed(f"{action} {size_mb}"), outside(f"{action} {size_mb}"))
                for action in _ACTIONS
            }
            return samples | {"memory": Sample(peak_mib(pid_of(node)), before_mib)}


def promises(scale: float) -> tuple[Promise, ...]:
    """Return these benchmarks, which share one run."""
    run = functools.cache(lambda: _measure(max(1, round(SIZE_MB * scale))))
    return (
        Promise("s3_write_vs_python", "s", 1.3, 1.1, lambda: run()["write"]),
        Promise("s3_read_vs_python", "s", 1.3, 1.1, lambda: run()["read"]),
        Promise("s3_memory", "MiB", 1.2, 1, lambda: run()["memory"]),
    )
