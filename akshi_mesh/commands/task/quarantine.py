"""Check an untrusted bundle in a temporary repository before any of it reaches the owner's.

The temporary repository reads the owner's objects but has no remote. So in a partial clone, looking
up an id that the agent chose cannot trigger a download that reveals the id.
"""

import io
import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from akshi_mesh.commands.task.bundle_limits import check_pack_size, listing_bytes
from sandbox.runtimes.native.in_jail.acp.akshi_git import Git, GitFailed, TooMuchOutput, pack_in

FILE_BYTES_MAX: Final = 512 << 20  # git's largest single allocation while it handles file contents
METADATA_BYTES_MAX: Final = 64 << 20  # the same while it only reads commits and trees
LISTING_BYTES_MAX: Final = 128 << 20  # lets a commit have about 450,000 more paths than HEAD
_TOO_MANY_PATHS: Final = "its commits contain too many paths"


@contextmanager
def quarantine(owner: Git, git_dir: Path) -> Iterator[Git]:
    """Yield a temporary bare repository that can read the objects in `git_dir`."""
    object_format = owner.word("rev-parse", "--show-object-format")
    with tempfile.TemporaryDirectory() as name:
        git = owner.with_variables(
            GIT_DIR=name,
            GIT_COMMON_DIR=name,
            GIT_OBJECT_DIRECTORY=f"{name}/objects",
            GIT_ALLOC_LIMIT=str(METADATA_BYTES_MAX),
        )
        git.folder = Path(name)
        git.run("init", "--quiet", "--bare", "--template=", f"--object-format={object_format}")
        borrowed = os.fsencode((git_dir / "objects").resolve())
        (git.folder / "objects/info/alternates").write_bytes(borrowed + b"\n")
        with suppress(FileNotFoundError):
            shutil.copy(git_dir / "shallow", git.folder)
        yield git


def checked_pack(
    git: Git, bundle: bytes, tip: str, *, have: Sequence[str], head: str, is_partial: bool
) -> bytes:
    """Validate a coding agent's git `bundle`, and return a pack of the new objects for `tip`.

    `git` is a temporary repository in which the bundle is unpacked. `have` lists the commits that
    the agent was told to leave out, and `head` is the owner's current commit, if any. `is_partial`
    is True if the owner's repository is a partial clone.

    Raises GitFailed if the bundle is malformed, incomplete or too large.
    """
    for_files = git.with_variables(GIT_ALLOC_LIMIT=str(FILE_BYTES_MAX))
    if bundle:
        pack = pack_in(bundle, tip)
        check_pack_size(pack, id_bytes=len(tip) // 2)
        _unpack(for_files, pack, is_partial=is_partial)
    if git.commits_among([tip]) != [tip]:
        raise GitFailed(f"the bundle does not contain commit {tip[:12]}")
    revisions = _lines([tip, *(f"^{commit}" for commit in have)])
    try:
        _check_paths(git, revisions, head)
    except TooMuchOutput:
        raise GitFailed(_TOO_MANY_PATHS) from None
    # Repacking drops unreachable objects, and fails if a needed object is missing.
    options = ("--quiet", "--revs", "--stdout", "--window=0", "--no-sparse")
    return for_files.run("pack-objects", *options, stdin=revisions)


def _unpack(git: Git, pack: bytes, *, is_partial: bool) -> None:
    if not is_partial:
        git.run("index-pack", "--strict", "--threads=1", "--stdin", stdin=pack)
        return
    # --strict needs every file that a new tree lists, including unchanged files that a partial
    # clone has never downloaded. Even --fsck-objects wants .gitmodules and .gitattributes, unless
    # the repository counts as a partial clone. The remote that makes it one has no URL.
    git.run("config", "remote.none.promisor", "true")
    git.run("index-pack", "--fsck-objects", "--threads=1", "--stdin", stdin=pack)
    git.run("config", "--remove-section", "remote.none")


def _check_paths(git: Git, revisions: bytes, head: str) -> None:
    """Raise GitFailed or TooMuchOutput if diffing the commits would exhaust memory or time."""
    roots = set(git.word("log", "--format=%T", "--stdin", stdin=revisions).split())
    size_bytes = _listing_bytes(git, sorted(roots))
    if size_bytes > LISTING_BYTES_MAX and head:  # the owner's repository may be that large itself
        size_bytes -= _listing_bytes(git, [git.word("log", "-1", "--format=%T", head)])
    if size_bytes > LISTING_BYTES_MAX:
        raise GitFailed(_TOO_MANY_PATHS)
    # Each diff now fits in memory. The output limit bounds all of them together, because -t and -m
    # make git print every difference that it visits.
    commits = git.run("rev-list", "--stdin", stdin=revisions)
    git.run("diff-tree", "--stdin", "--root", "--always", "-v", "-t", "-m", stdin=commits)


def _listing_bytes(git: Git, roots: Sequence[str]) -> int:
    options = ("--objects", "--no-object-names", "--filter=blob:none", "--missing=allow-any")
    ids = git.run("rev-list", *options, "--stdin", stdin=_lines(roots))
    batch = io.BytesIO(git.run("cat-file", "--batch", "--buffer", stdin=ids))
    trees = {}
    for header in batch:
        match header.decode().split():
            case [tree, _, size]:
                trees[bytes.fromhex(tree)] = batch.read(int(size))
                batch.readline()
    return listing_bytes(trees, map(bytes.fromhex, roots))


def _lines(items: Sequence[str]) -> bytes:
    return "".join(f"{item}\n" for item in items).encode()
