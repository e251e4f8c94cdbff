"""Cancel a child process of the node.

The node blocks SIGTERM for its watchdog, and children inherit that. By default, trio would send
SIGTERM and then wait five seconds, which is longer than the node may take to shut down.
"""

import trio


async def kill_child(process: trio.Process) -> None:
    """Kill `process`. Pass this to `run_process` as `deliver_cancel`."""
    process.kill()
