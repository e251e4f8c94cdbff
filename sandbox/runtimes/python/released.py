"""Compatibility with Python agents from release 0.1.0 (commit 0ab1d61e).

That release included the runtime and SDK in its CIDs, and did not store the code of unfinished
tasks. `released.zlib` contains the unmodified source of its SDK and its A2A proxy agent, as JSON.
"""

import json
import zlib
from functools import cache
from pathlib import Path
from typing import Any, Final

# The hash of the 0.1.0 runtime, SDK and time zones. Every CID still includes this constant, so
# approvals stay valid when the SDK changes.
SHARED_DIGEST: Final = bytes.fromhex(
    "6993481e6df230bd2bf949abdb4e1fd900a70047b12a580338a17724377b67b6"
)
# The 0.1.0 runtime drew these random bytes before starting the SDK, and passed the task along with
# the modules. Replay needs the same sequence of host calls.
_AS_ITS_RUNTIME: Final = (
    "import os, akshi_hash; os.urandom(2496); akshi_hash.begin(os.urandom(24))\n"
)
_TASK_IN_ORDER: Final = ("order[end + 1 :]", "_task.get()")


def sdk_order() -> bytes:
    """Return a JSON request to compile release 0.1.0's Python SDK, patched for today's runtime."""
    modules = dict(_texts()["sdk"])
    is_package, file, text = modules["akshi_main"]
    modules["akshi_main"] = (is_package, file, _AS_ITS_RUNTIME + text.replace(*_TASK_IN_ORDER))
    return json.dumps({"main": "akshi_main", "modules": modules}).encode()


def a2a_guest(url: str) -> dict[str, tuple[bool, str, str]]:
    """Return the modules of the 0.1.0 proxy agent for the A2A server at `url`."""
    return {
        "a2a_server": (False, "a2a_server.py", _texts()["a2a_server"]),
        "server": (False, "server.py", f"URL = {url!r}\n"),
    }


@cache
def _texts() -> Any:
    return json.loads(zlib.decompress(Path(__file__).with_suffix(".zlib").read_bytes()))
