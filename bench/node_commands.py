"""Run commands on a benchmark's node, and find its process."""

import subprocess

from testnet.processes import NodeProcess


def run_command(
    node: NodeProcess, *words: str, typed: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run `akshi-node WORDS` on the node's home, with `typed` as its input. It must succeed."""
    command = [*node.command, *words, "--home", str(node.home.path)]
    done = subprocess.run(command, input=typed, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


def pid_of(node: NodeProcess) -> int:
    assert node.process is not None, "the node must be running"
    return node.process.pid
