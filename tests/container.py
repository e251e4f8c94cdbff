"""Build the image in `Containerfile` without a container engine, and start it.

Each stage is this machine's root directory with a layer above it, in memory. This program needs
mount and process namespaces of its own, and runs as root:

    unshare --mount --pid --fork --kill-child python -m tests.container

The base image is only modeled, and this machine must be Debian. As in the real image, `python3` is
in /usr/local/bin and not in /usr/bin. It links to the interpreter that runs this program, which
every user must be able to read. Everything else is this machine's, so the model does not notice a
step or a library that needs a package that is missing from the real image. The model
has no Rust, and builds with `ENGINE=wheel`.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).parents[1]
LAYERS = Path("/dev/shm")
BASE_IMAGE = "python:3.14-slim"
RUST_IMAGE = "rust:1.100-slim"
BUILD_ARGUMENTS = {"ENGINE": "wheel"}
BASE_PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
TIMEOUT_S = 120.0
# Otherwise, pip would compile thousands of modules, of which a node needs few. (In the environment,
# the value `no` turns this option on.)
OF_ROOT = {"PIP_NO_COMPILE": "no"}
OF_USER = {"PYTHONPYCACHEPREFIX": "/tmp/compiled"}


@dataclass
class Stage:
    """One stage of the build; `root` is its root directory."""

    root: Path
    environment: dict[str, str] = field(default_factory=dict)
    user: str = "root"
    command: list[str] = field(default_factory=list)
    entrypoint: list[str] = field(default_factory=list)
    health: str = ""

    def run(self, words: list[str], *, user: str = "root") -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.typed(words, user), text=True, capture_output=True, check=False)

    def typed(self, words: list[str], user: str) -> list[str]:
        """Return the command that runs `words` in the image, with only the image's environment."""
        kept = {name: value for name, value in os.environ.items() if name.startswith("PIP_")}
        quick = OF_ROOT if user == "root" else OF_USER
        given = {"PATH": BASE_PATH, **kept, **quick, **self.environment}
        settings = [f"{name}={value}" for name, value in given.items()]
        return [
            "chroot",
            f"--userspec={user}",
            str(self.root),
            "/usr/bin/env",
            "-i",
            *settings,
            *words,
        ]


def new_stage(name: str) -> Stage:
    layer = LAYERS / name
    for part in ("upper", "work", "root"):
        (layer / part).mkdir(parents=True)
    options = f"lowerdir=/,upperdir={layer}/upper,workdir={layer}/work"
    subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", layer / "root"], check=True)
    for kind, place in (("proc", "proc"), ("tmpfs", "tmp"), ("tmpfs", "run")):
        subprocess.run(["mount", "-t", kind, kind, layer / "root" / place], check=True)
    subprocess.run(["mount", "--rbind", "/dev", layer / "root" / "dev"], check=True)
    place_python(layer / "root")
    return Stage(layer / "root")


def place_python(root: Path) -> None:
    """Put `python3` where the base image has it."""
    (root / "usr/bin/python3").unlink(missing_ok=True)
    link = root / "usr/local/bin/python3"
    link.unlink(missing_ok=True)
    link.symlink_to(Path(sys.executable).resolve())


def build(text: str) -> Stage:
    """Do each step of a Containerfile, and return the last stage."""
    stages: dict[str, Stage] = {}
    stage = Stage(Path("/"))
    for line in re.sub(r"\\\n", "", text).splitlines():
        verb, _, rest = line.partition(" ")
        match verb:
            case "" | "#" | "WORKDIR" | "VOLUME" | "EXPOSE":
                pass
            case "FROM":
                image, _, name = rest.partition(" AS ")
                assert image == BASE_IMAGE, image
                stage = stages[name] = new_stage(name or "last")
            case "RUN":
                done = stage.run(["/bin/sh", "-ec", rest])
                assert done.returncode == 0, f"{rest}\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
            case "ARG":
                name = rest.partition("=")[0]
                stage.environment[name] = BUILD_ARGUMENTS[name]
            case "COPY" if rest.startswith(f"--from={RUST_IMAGE} "):
                pass
            case "COPY":
                copy(rest.split(), stage, stages)
            case "ENV":
                stage.environment |= dict(pair.split("=", 1) for pair in rest.split())
            case "USER":
                stage.user = rest
            case "HEALTHCHECK":
                stage.health = rest.partition(" CMD ")[2]
            case "ENTRYPOINT":
                stage.entrypoint = json.loads(rest)
            case "CMD":
                stage.command = json.loads(rest)
            case _:
                raise AssertionError(f"unknown: {line}")
    return stage


def copy(words: list[str], stage: Stage, stages: dict[str, Stage]) -> None:
    *options, source, target = words
    path = stage.root / target.lstrip("/")
    if options:
        (named,) = options
        source_root = stages[named.removeprefix("--from=")].root
        subprocess.run(["cp", "-a", source_root / source.lstrip("/"), path], check=True)
        return
    left_out = (ROOT / ".dockerignore").read_text().split()
    assert source == "."
    shutil.copytree(
        ROOT, path, ignore=shutil.ignore_patterns(*(name.removeprefix("**/") for name in left_out))
    )


def extend_shutdown_timeout(image: Stage) -> None:
    """Give the installed node enough time to shut down gracefully, as tests/patient.py does."""
    (package,) = image.root.glob("opt/akshi/lib/python*/site-packages/akshi_mesh")
    module = package / "process" / "shutdown_watchdog.py"
    text, count = re.subn(r"(?m)^GRACE_S = [\d.]+", "GRACE_S = 20.0", module.read_text())
    assert count == 1
    module.write_text(text)


def main() -> None:
    # Mounts are private to the namespace, and memory is freed with it.
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", LAYERS], check=True)
    image = build((ROOT / "Containerfile").read_text())
    extend_shutdown_timeout(image)
    made = image.run([*image.entrypoint, "init"], user=image.user)
    assert made.returncode == 0, made.stderr
    first = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "--net"]
    node = subprocess.Popen([*first, *image.typed([*image.entrypoint, *image.command], image.user)])
    until = time.monotonic() + TIMEOUT_S
    while image.run(["/bin/sh", "-c", image.health], user=image.user).returncode:
        assert node.poll() is None, "the node has ended"
        assert time.monotonic() < until, "the node does not become healthy"
        time.sleep(2)  # each check starts Python
    owner = image.run(["/bin/sh", "-c", "stat -c %U /data/node.db"])
    children = Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text().split()
    os.kill(int(children[0]), signal.SIGTERM)  # as `docker stop` does
    print("owner", owner.stdout.strip(), "ended with", node.wait(TIMEOUT_S))


if __name__ == "__main__":
    main()
