"""Build the microVM image from two Debian packages, which are unpacked but never installed.

The image is a kernel and an initramfs with BusyBox and a dozen modules. It contains no agent files,
and the build is reproducible.
"""

import hashlib
import json
import lzma
import re
import stat
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from sandbox.errors import SandboxError
from sandbox.microvm.plan import INITRD, KERNEL, START_PATH

MANIFEST: Final = "manifest.json"  # the hashes of the packages and of the image
_MODULES: Final = ("virtio_mmio", "virtio_console", "9pnet_virtio", "9p")
_XZ_MAGIC: Final = b"\xfd7zXZ\0"
_INIT: Final = f"""#!/busybox sh
set -e
for module in /*.ko; do /busybox insmod "$module"; done
/busybox mount -t 9p -o ro,nosuid,nodev,trans=virtio,cache=loose,access=any,msize=512000 files /new
/busybox mount -t devtmpfs devtmpfs /new/dev
/busybox mount -t proc proc /new/proc
echo 1 > /new/proc/sys/kernel/modules_disabled
until [ -e /new/dev/vport*p1 ]; do /busybox sleep 0.01; done
set -- /new/dev/vport*p1
exec 3<> "$1"
. /new{START_PATH}
exec /busybox switch_root /new "$@"
"""
RECIPE: Final = hashlib.sha256(repr((_INIT, _MODULES)).encode()).hexdigest()


def manifest_of(directory: Path) -> str | None:
    """Return the manifest text of the microVM image in `directory`.

    Return None if the image is missing or incomplete, or was built from a different RECIPE.
    """
    try:
        text = (directory / MANIFEST).read_text(errors="replace")
    except OSError:
        return None
    is_whole = all((directory / name).is_file() for name in (KERNEL, INITRD))
    return text if is_whole and RECIPE in text else None


def build(directory: Path, packages: Sequence[Path] = ()) -> None:
    """Build the image in `directory`, from `packages` or else the latest versions from apt.

    Raises:
        SandboxError: A package cannot be downloaded or unpacked, or is missing a file.
    """
    with tempfile.TemporaryDirectory(prefix="akshi-microvm-") as temporary:
        tree = Path(temporary)
        packages = packages or _download(tree)
        for package in packages:
            _run("dpkg-deb", "--extract", str(package.absolute()), ".", cwd=tree)
        files = {KERNEL: _kernel(tree), INITRD: _initrd(tree)}
        hashed = files | {package.name: package.read_bytes() for package in packages}
    hashes = {name: hashlib.sha256(data).hexdigest() for name, data in hashed.items()}
    files[MANIFEST] = json.dumps(hashes | {"recipe": RECIPE}, indent=1, sort_keys=True).encode()
    directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    directory.mkdir(exist_ok=True)
    (directory / MANIFEST).unlink(missing_ok=True)  # a partial image must not look valid
    for name, data in files.items():
        new = directory / f"{name}.new"
        new.write_bytes(data)
        new.chmod(0o644)  # if the node runs as root, the jail runs as `nobody`
        new.replace(directory / name)


def _download(into: Path) -> list[Path]:
    """Download Debian's kernel and busybox packages to the directory `into`, and return them.

    apt verifies their signatures. This uses the standard kernel, because the smaller cloud kernel
    lacks the 9p file system that the VM needs.
    """
    depends = _run("apt-cache", "depends", "linux-image-amd64", cwd=into)
    kernel = re.search(r"linux-image-\d\S{1,99}", depends)
    if kernel is None:
        raise _not_built("apt could not find Debian's linux-image-amd64")
    _run("apt-get", "download", "-qq", kernel[0], "busybox-static", cwd=into)
    return sorted(into.glob("*.deb"))


def _run(*argv: str, cwd: Path) -> str:
    try:
        done = subprocess.run(argv, cwd=cwd, capture_output=True, text=True, check=False)
    except OSError as failure:
        raise _not_built(f"{argv[0]}: {failure.strerror}") from failure
    if done.returncode:
        raise _not_built(f"{argv[0]}: {' '.join(done.stderr.split())[-300:]}")
    return done.stdout


def _read(tree: Path, pattern: str) -> bytes:
    found = [path for path in tree.rglob(pattern) if path.is_file()]
    if len(found) != 1:
        raise _not_built(f"expected one {pattern} in the packages, not {len(found)}")
    data = found[0].read_bytes()
    return lzma.decompress(data) if found[0].suffix == ".xz" else data


def _kernel(tree: Path) -> bytes:
    """Return the kernel image from the unpacked packages in `tree`.

    An xz-compressed kernel is decompressed here, because an emulated VM would take seconds to do
    it.
    """
    packed = _read(tree, "boot/vmlinuz-*")
    # setup_sects and payload_offset, of the kernel's Documentation/arch/x86/boot.rst
    start = (int.from_bytes(packed[0x1F1:0x1F2]) + 1) * 512
    payload = packed[start + int.from_bytes(packed[0x248:0x24C], "little") :]
    return lzma.LZMADecompressor().decompress(payload) if payload.startswith(_XZ_MAGIC) else packed


def _initrd(tree: Path) -> bytes:
    built_in = _read(tree, "modules.builtin")
    modules: dict[str, bytes] = {}  # in dependency order

    def add(name: str) -> None:
        if name and name not in modules and f"/{name}.ko".encode() not in built_in:
            data = _read(tree, f"{name}.ko*")
            for needed in data.partition(b"\0depends=")[2].partition(b"\0")[0].split(b","):
                add(needed.decode())
            modules[name] = data

    for name in _MODULES:
        add(name)
    files = {f"{at:02}-{name}.ko": data for at, (name, data) in enumerate(modules.items())}
    files |= {"init": _INIT.encode(), "busybox": _read(tree, "bin/busybox")}
    return _cpio({"new": None, **files})


def _cpio(files: Mapping[str, bytes | None]) -> bytes:
    """Build a cpio archive without timestamps or owners. A value of None is a directory.

    Source: the kernel's Documentation/driver-api/early-userspace/buffer-format.rst.
    """
    archive = bytearray()
    for inode, (name, data) in enumerate([*files.items(), ("TRAILER!!!", b"")], 1):
        mode = 0o755 | (stat.S_IFDIR if data is None else stat.S_IFREG)
        fields = (inode, mode, 0, 0, 1, 0, len(data or b""), 0, 0, 0, 0, len(name) + 1, 0)
        head = "070701" + "".join(f"{field:08x}" for field in fields) + name + "\0"
        for part in (head.encode(), data or b""):
            archive += part + bytes(-len(part) % 4)
    return bytes(archive)


def _not_built(why: str) -> SandboxError:
    hint = (
        "run apt-get update, or pass the Debian packages: akshi-node microvm KERNEL.deb BUSYBOX.deb"
    )
    return SandboxError(f"could not build the microVM image: {why}", hint=hint)
