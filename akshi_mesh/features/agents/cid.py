"""Name the code of an agent by its content, as its owner approves it."""

import hashlib
from pathlib import Path

from identity.cid import wasm_cid
from sandbox.agent_spec import AgentSpec
from sandbox.runtimes.files import WASM_BYTES_MAX, read_file
from sandbox.runtimes.native.folder import ProgramFolder
from sandbox.runtimes.python.source import agent_source


def file_cid(spec: AgentSpec) -> str:
    """Return the CID of an agent's component, of its Python source, or of its program's folder.

    Raises:
        InvalidAgent: not valid source, or no regular file.
        OSError: a file cannot be read.
    """
    if spec.command:
        return ProgramFolder(Path(spec.source)).cid(spec.command)
    if spec.source:
        return agent_source(spec).cid
    component = read_file(Path(spec.wasm_path), bytes_max=WASM_BYTES_MAX)
    return wasm_cid(hashlib.sha256(component).digest())
