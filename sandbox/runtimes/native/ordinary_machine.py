"""Make an agent's jail look like a small, ordinary machine to the libraries in it.

Libraries size their caches and pools from /proc and /sys. Without those files they fail, or ask the
kernel and assume the whole host. A real /proc would show host paths and network counters, and does
not mount in a container, so the jail gets a few constant files that describe the agent's limits.

None of this is part of an environment, so it changes no CID. A workspace jail needs none of it,
because it has its own /proc and Unix sockets.
"""

from pathlib import Path
from typing import Final

from sandbox.jail.policy import JailPolicy
from sandbox.jail.public_files import public_files
from sandbox.kernel import machine_cpus, machine_memory
from sandbox.runtimes.native import in_jail

_SITE: Final = Path(in_jail.__file__).with_name("akshi_site.py")
# The second import finds the agent's own module, if there is one.
_SITECUSTOMIZE: Final = """\
import sys
import akshi_site
akshi_site.install()
del sys.modules["sitecustomize"]
import sitecustomize
"""
_PERIOD_US: Final = 100_000  # the kernel's default
_WHOLE_MEMORY: Final = ("MemTotal", "MemFree", "MemAvailable")
_NO_MEMORY: Final = ("Buffers", "Cached", "Active", "Inactive", "Shmem", "SwapTotal", "SwapFree")


def furnish(program: JailPolicy, modules: str) -> JailPolicy:
    """Return the policy `program` with the files that libraries expect. This blocks.

    `modules` is the jail's folder for the node's Python modules.
    """
    files = _machine_files(program.memory_bytes) | {
        f"{modules}/sitecustomize.py": _SITECUSTOMIZE,
        f"{modules}/{_SITE.name}": _SITE.read_text("utf-8"),
    }
    environment = dict(program.env)
    if modules not in environment["PYTHONPATH"].split(":"):  # the owner has replaced it
        environment["PYTHONPATH"] = f"{environment['PYTHONPATH']}:{modules}".removeprefix(":")
    # Node.js would limit its heap to half of the reported memory. The owner's options come last,
    # and so take precedence.
    heap = f"--max-old-space-size={program.memory_bytes >> 20}"
    environment["NODE_OPTIONS"] = f"{heap} {environment.get('NODE_OPTIONS', '')}".rstrip()
    return program._replace(
        env=tuple(environment.items()),
        files=(*program.files, *files.items()),
        read=(*program.read, *public_files(["mime.types"])),
    )


def _machine_files(limit_bytes: int) -> dict[str, str]:
    memory_bytes = min(limit_bytes, machine_memory.total_bytes())
    sizes_kb = dict.fromkeys(_WHOLE_MEMORY, memory_bytes >> 10) | dict.fromkeys(_NO_MEMORY, 0)
    cpus = machine_cpus.quota()
    return {
        "/proc/meminfo": "".join(f"{name}: {size} kB\n" for name, size in sizes_kb.items()),
        "/proc/self/cgroup": "0::/\n",
        "/sys/fs/cgroup/memory.max": f"{memory_bytes}\n",
        "/sys/fs/cgroup/cpu.max": f"{cpus * _PERIOD_US if cpus else 'max'} {_PERIOD_US}\n",
    }
