"""Build a guest's disk, kernel and initrd from Debian packages. This needs root and micromamba.

No stable Debian release has a Python that the node accepts, so the node's interpreter comes from
conda-forge. Native agents still run on Debian's own `python3`.

The system, the node's libraries and the compiled Python runtime stay in the user's cache until
their inputs change. Only the wheel is replaced for each run. The packages for ARM64 are only
unpacked, so that guest has no systemd, and `lab/init.sh` is its first process.
"""

import gzip
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from akshi_mesh.process.home import shared_cache
from sandbox.runtimes.python.source import runtime_digest
from sandbox.runtimes.wasm.code_cache import engine_id

REPOSITORY = Path(__file__).parents[2]
LAB = Path(__file__).with_name("lab")
SUITE = "bookworm"
PYTHON_VERSION = "3.14"  # must match the path in lab/runtime.toml
PYTHON = f"python{PYTHON_VERSION}"
PYTHON_HOME = "/opt/python"
USER, USER_ID = "user", 1000
VENV = "/opt/akshi"
DISK_SIZE = "4G"
_PACKAGES = ("busybox-static", "ca-certificates", "git", "openssh-server", "python3")
# In the order of their dependencies. An initrd with only these boots much faster than Debian's.
_MODULES = (
    "virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk"
    " failover net_failover virtio_net crc16 crc32c_generic mbcache jbd2 ext4"
)
_INITRD_SCRIPT = f"""#!/busybox sh
/busybox mount -t devtmpfs dev /dev
for name in {_MODULES}; do [ -f /$name.ko ] && /busybox insmod /$name.ko; done
while [ ! -b /dev/vda ]; do /busybox sleep 0.1; done
/busybox mount -t ext4 /dev/vda /new
/busybox mount --move /dev /new/dev
exec /busybox switch_root /new /sbin/init
"""
_IDLE_UNITS = (
    "apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer"
    " e2scrub_reap.service fstrim.timer getty-static.service getty@tty1.service"
    " serial-getty@ttyS0.service dev-hugepages.mount modprobe@.service systemd-binfmt.service"
    " sys-kernel-debug.mount sys-kernel-tracing.mount"
)
_SSHD_CONFIG = "HostKey /etc/ssh/guest_key\nUsePAM {pam}\nLoginGraceTime 0\n"


@dataclass(frozen=True)
class Architecture:
    debian: str
    conda: str
    machine: str  # as `uname -m` prints it
    cpu: str  # a QEMU CPU model
    packages: tuple[str, ...]
    has_systemd: bool


X86_64 = Architecture(
    "amd64",
    "linux-64",
    "x86_64",
    "Nehalem",
    ("dbus", "dbus-user-session", "libpam-systemd", "procps", "systemd-sysv", "udev"),
    has_systemd=True,
)
ARM64 = Architecture(
    "arm64",
    "linux-aarch64",
    "aarch64",
    "cortex-a72",  # as in a Raspberry Pi 4
    ("base-files", "coreutils", "dash", "libstdc++6", "util-linux"),
    has_systemd=False,
)


def build(architecture: Architecture, folder: Path) -> None:
    """Write `disk.img`, `vmlinuz`, `initrd.gz` and the `key` for ssh into `folder`."""
    root = prepare(architecture)
    _install_wheel(architecture, root)
    _configure(architecture, root, folder / "key")
    (kernel,) = root.glob("boot/vmlinuz-*")
    shutil.copy(kernel, folder / "vmlinuz")
    (folder / "initrd.gz").write_bytes(_initrd(root))
    # Otherwise the guest writes the tables of the file system while the tests run.
    whole = "lazy_itable_init=0,lazy_journal_init=0"
    _run("mke2fs", "-q", "-t", "ext4", "-E", whole, "-d", root, folder / "disk.img", DISK_SIZE)


def cache_of(architecture: Architecture) -> Path:
    return shared_cache(os.environ) / "machines" / architecture.debian


def prepare(architecture: Architecture) -> Path:
    """Return the root of the cached system, which has the node's libraries."""
    root = cache_of(architecture) / "root"
    packages = ",".join(
        (*_PACKAGES, *architecture.packages, f"linux-image-cloud-{architecture.debian}")
    )
    lock = REPOSITORY / "requirements.lock"
    _cached(root, f"{SUITE} {packages}", lambda: _bootstrap(architecture, packages, root))
    _cached(_python_home(root), PYTHON, lambda: _install_python(architecture, root))
    _cached(
        _site(root),
        lock.read_text(),
        lambda: _install(architecture, root, "--require-hashes", "-r", lock),
    )
    return root


def python_runtime(architecture: Architecture) -> Path:
    """Return a file with the machine code of the Python runtime. Call `build` first.

    The wheel of wasmtime compiles only for its own architecture. So the guest's Python compiles,
    if need be in QEMU's emulator for single programs, which is several times faster than a guest.
    """
    root, code = cache_of(architecture) / "root", cache_of(architecture) / "runtime" / "code"

    def compile_() -> None:
        code.parent.mkdir()
        python = [sys.executable]
        if platform.machine() != architecture.machine:
            emulator = (f"qemu-{architecture.machine}", "-cpu", architecture.cpu, "-L", root)
            # Python ignores the wheel's .pth file in a directory on PYTHONPATH.
            path = f"{_site(root)}:{_site(root)}/akshi_mesh/_packages"
            python = [*emulator, "-E", f"PYTHONPATH={path}", _python_home(root) / "bin" / PYTHON]
        _run(*python, LAB / "python_runtime.py", "compile", code)

    _cached(code.parent, (runtime_digest() + engine_id()).hex(), compile_)
    return code


def _cached(folder: Path, inputs: str, make: Callable[[], None]) -> None:
    """Call `make` to create `folder`, unless it was already completed from the same `inputs`."""
    stamp = folder / f".made-{hashlib.sha256(inputs.encode()).hexdigest()[:16]}"
    if stamp.exists():
        return
    if folder.exists():
        _run("rm", "-rf", "--one-file-system", folder)  # an aborted build may have left mounts
    folder.parent.mkdir(parents=True, exist_ok=True)
    make()
    stamp.touch()


def _bootstrap(architecture: Architecture, packages: str, root: Path) -> None:
    options = [f"--arch={architecture.debian}", f"--include={packages}"]
    if architecture.has_systemd:
        no_initrd = (
            'chroot "$1" dpkg-divert --rename --add /usr/sbin/update-initramfs'
            ' && ln -s /bin/true "$1/usr/sbin/update-initramfs"'
        )
        options += ["--variant=apt", f"--essential-hook={no_initrd}"]
        options += [
            f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("doc", "locale", "man")
        ]
    else:
        options += ["--variant=extract"]
    _run("mmdebstrap", "--quiet", *options, SUITE, root)


def _python_home(root: Path) -> Path:
    return root / PYTHON_HOME.lstrip("/")


def _install_python(architecture: Architecture, root: Path) -> None:
    # Without copies, the files would be hard links into micromamba's cache.
    _run(
        *("micromamba", "create", "--quiet", "--yes", "--always-copy"),
        *("--override-channels", "--channel", "conda-forge", "--platform", architecture.conda),
        *("--prefix", _python_home(root), "--relocate-prefix", PYTHON_HOME),
        f"python={PYTHON_VERSION}",
    )
    _compile(root, _python_home(root) / "lib" / PYTHON)


def _site(root: Path) -> Path:
    return root / VENV.lstrip("/") / "lib" / PYTHON / "site-packages"


def _install(architecture: Architecture, root: Path, *what: str | Path) -> None:
    _run(
        *(sys.executable, "-m", "uv", "pip", "install", "--quiet", "--no-deps", "--no-config"),
        *("--python", sys.executable, "--python-version", PYTHON_VERSION),
        *("--python-platform", f"{architecture.machine}-manylinux_2_36"),
        *("--only-binary", ":all:", "--link-mode", "copy", "--target", _site(root), *what),
    )
    _compile(root, _site(root))


def _compile(root: Path, folder: Path) -> None:
    """Precompile bytecode, which is slow under emulation. It works on every architecture."""
    python = shutil.which(PYTHON) or sys.executable
    unused = "/(anthropic|hatchling|pip|poetry|tests?|templates)/"
    _run(python, "-m", "compileall", "-qq", "-s", root, "-p", "/", "-x", unused, folder)


def _install_wheel(architecture: Architecture, root: Path) -> None:
    with tempfile.TemporaryDirectory() as dist:
        _run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", dist, cwd=REPOSITORY)
        _install(architecture, root, "--reinstall", *Path(dist).glob("*.whl"))
    main = "import sys\nfrom akshi_mesh.program.main import main\nsys.exit(main())\n"
    _write(root, f"{VENV}/bin/akshi-node", f"#!{VENV}/bin/python\n{main}", mode=0o755)
    _write(root, f"{VENV}/pyvenv.cfg", f"home = {PYTHON_HOME}/bin\n")
    _link(root, f"{VENV}/bin/python", f"{PYTHON_HOME}/bin/{PYTHON}")
    _link(root, "/usr/bin/akshi-node", f"{VENV}/bin/akshi-node")


def _configure(architecture: Architecture, root: Path, key: Path) -> None:
    """Add an ordinary user with the files of `lab/`; `key` logs in as that user and as root."""
    home = root / "home" / USER
    if home.exists():
        shutil.rmtree(home)
    shutil.copytree(LAB, home / "lab", ignore=shutil.ignore_patterns("__pycache__"))
    _run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "guest", "-f", key)
    _write(root, "/etc/ssh/guest_key", key.read_text(), mode=0o600)
    pam = "yes" if architecture.has_systemd else "no"
    _write(root, "/etc/ssh/sshd_config", _SSHD_CONFIG.format(pam=pam))
    for path in ("/root", f"/home/{USER}"):
        _write(root, f"{path}/.ssh/authorized_keys", key.with_suffix(".pub").read_text())
    _run("chown", "-R", f"{USER_ID}:{USER_ID}", home)
    _write(root, "/etc/hostname", "guest\n")
    _write(root, "/etc/resolv.conf", "")
    if architecture.has_systemd:
        _configure_systemd(root)
    else:
        _configure_unpacked(root)
    _add_line(root, "/etc/passwd", f"{USER}:*:{USER_ID}:{USER_ID}::/home/{USER}:/bin/sh")
    _add_line(root, "/etc/group", f"{USER}:x:{USER_ID}:")


def _configure_systemd(root: Path) -> None:
    _write(root, "/etc/fstab", "/dev/vda / ext4 defaults 0 0\n")
    _write(root, "/etc/systemd/network/all.network", "[Match]\nName=e*\n[Network]\nDHCP=ipv4\n")
    _run("chroot", root, "systemctl", "--quiet", "enable", "systemd-networkd")
    _run("chroot", root, "systemctl", "--quiet", "mask", *_IDLE_UNITS.split())


def _configure_unpacked(root: Path) -> None:
    """Do the few necessary steps of the packages' maintainer scripts."""
    for name in ("dev", "proc", "run/sshd", "sys", "tmp"):
        (root / name).mkdir(parents=True, exist_ok=True)
    (root / "tmp").chmod(0o1777)
    _add_line(root, "/etc/passwd", "root:*:0:0::/root:/bin/sh")
    _add_line(root, "/etc/passwd", "sshd:*:100:65534::/run/sshd:/bin/false")
    _link(root, "/bin/sh", "dash")
    _write(root, "/sbin/init", (LAB / "init.sh").read_text(), mode=0o755)


def _initrd(root: Path) -> bytes:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for module in _MODULES.split():
            for path in (root / "lib/modules").rglob(f"{module}.ko"):
                shutil.copy(path, folder)
        shutil.copy(root / "bin/busybox", folder)
        _write(folder, "/init", _INITRD_SCRIPT, mode=0o755)
        (folder / "dev").mkdir()
        (folder / "new").mkdir()
        names = "\n".join(path.name for path in folder.iterdir()).encode()
        return gzip.compress(
            _run("cpio", "--quiet", "-o", "-H", "newc", cwd=folder, stdin=names), 1
        )


def _write(root: Path, path: str, text: str, *, mode: int = 0o644) -> None:
    file = root / path.lstrip("/")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.unlink(missing_ok=True)  # a link could lead out of `root`
    file.write_text(text)
    file.chmod(mode)


def _link(root: Path, path: str, target: str) -> None:
    link = root / path.lstrip("/")
    link.unlink(missing_ok=True)
    link.symlink_to(target)


def _add_line(root: Path, path: str, line: str) -> None:
    file = root / path.lstrip("/")
    lines = file.read_text().splitlines() if file.exists() else []
    if line not in lines:
        _write(root, path, "\n".join([*lines, line, ""]))


def _run(*argv: str | Path, cwd: Path | None = None, stdin: bytes = b"") -> bytes:
    done = subprocess.run(argv, cwd=cwd, input=stdin, capture_output=True, check=False)
    assert done.returncode == 0, f"{argv}: {done.stderr.decode(errors='replace')[-4000:]}"
    return done.stdout
