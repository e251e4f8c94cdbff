"""Run `akshi-node` commands in a subprocess."""

import subprocess
from pathlib import Path

from testnet.processes import COMMAND
from tests import forks

LIMIT_S = 120.0


def typed(*arguments: str, home: Path) -> subprocess.CompletedProcess[str]:
    return forks.run([*COMMAND, *arguments, "--home", str(home)], timeout=LIMIT_S)
