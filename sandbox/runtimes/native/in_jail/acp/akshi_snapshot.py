"""Turn a clone's working tree into commits, and report what they omit.

This runs in the jail; see `akshi_acp.py`. A snapshot uses a temporary index and object directory,
so the clone is unchanged and may be read-only.
"""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath

from akshi_git import ALL_CHANGES, BASE, COPIED, UNCOMMITTED, Git, GitFailed, listed

READ_BYTES_MAX = 160 << 20  # total for uncommitted files; beyond it, the largest are omitted
DEPTH_MAX = 200  # the deepest path that the node can measure in a workspace
_POINTER_BYTES_MAX = 1_024  # the maximum size of a Git LFS pointer file
_GITLINK = "160000"
_PLACEHOLDER = ".akshi-placeholder"
# Generated files and caches, which are not worth mentioning when they are omitted.
_GENERATED = {"__pycache__", "node_modules", ".venv", ".tox", ".nox", ".gradle", ".DS_Store"}
_GENERATED |= {".pytest_cache", ".mypy_cache", ".ruff_cache", ".hypothesis", ".coverage"}
_TOO_LARGE = "files that are too large"


@contextmanager
def snapshot_of(project: Path, *, keeps_objects: bool = False) -> Iterator[Snapshot]:
    """Yield a snapshot of the working tree in `project`. Raises GitFailed.

    New objects are discarded afterward, unless `keeps_objects` is set.
    """
    with tempfile.TemporaryDirectory() as folder:
        variables = {"GIT_INDEX_FILE": f"{folder}/index"}
        if not keeps_objects:
            Path(folder, "objects").mkdir()
            variables["GIT_OBJECT_DIRECTORY"] = f"{folder}/objects"
            variables["GIT_ALTERNATE_OBJECT_DIRECTORIES"] = str(project / ".git/objects")
        with suppress(OSError):  # starting from the agent's index lets git skip unmodified files
            shutil.copy2(project / ".git/index", variables["GIT_INDEX_FILE"])
        yield Snapshot(Git(project, variables, options=("-c", "core.splitIndex=false")))


class Snapshot:
    """The working tree of a coding agent's clone, captured as a git tree object.

    Attributes:
        base: the commit that was cloned or last pushed.
        head: the agent's current commit, or `base` on an unborn branch. If the agent committed a
            private file from its `copy_files` setting, this is the last commit before that one.
        tree: the ID of the tree object, which excludes ignored files.
    """

    def __init__(self, git: Git) -> None:
        self.git = git
        self.base = git.word("rev-parse", "--verify", BASE)
        self.head = git.commit_of("HEAD") or self.base
        self._left_out: dict[str, list[str]] = {}  # omitted names, by category
        self._environments: dict[PurePosixPath, bool] = {}  # whether each directory is a virtualenv
        self._copied = self._copied_files()
        self._add_files(self._changed_paths())
        if self._copied:
            self._withhold_copied_files()
        self.tree = git.word("write-tree")

    def versions(
        self, parents: list[str], start: str, bytes_max: int
    ) -> Iterator[tuple[str, list[str]]]:
        """Yield candidate commits of the working tree, so the caller can pick a small enough one.

        Each item is (commit ID, notes for the user on what the commit omits). The candidates are,
        in order: a commit on top of `parents`, the same without the largest files (to fit in
        `bytes_max`), a commit that squashes everything since the commit `start`, and the same
        without the largest files. Redundant candidates are skipped.
        """
        squashed = "The commits are too large, so one commit has all changes."
        for onto, subject in ((parents, UNCOMMITTED), ([start], ALL_CHANGES)):
            remarks = [squashed] if subject == ALL_CHANGES else []
            yield self.commit(self.tree, onto, subject), remarks
            # Leave space for the base85 encoding of binary files in a patch.
            tree, large = self.without_large_files(onto[-1], bytes_max * 5 // 8)
            if large:
                yield self.commit(tree, onto, subject), [*remarks, _left_out(_TOO_LARGE, large)]
            if parents == [start]:
                return

    def remarks(self) -> list[str]:
        """Return notes for the user on work that the snapshot omits, such as stashes."""
        git = self.git
        current = (self._copied and git.commit_of("HEAD")) or self.head
        others = ("for-each-ref", "--format=%(refname:short)", "--no-merged", current)
        stashes = git.word_or_none("log", "-g", "--format=%gs", "refs/stash", "--") or ""
        found = {
            **self._left_out,
            "other branches": git.word(*others, "refs/heads").split(),
            "stashes": stashes.splitlines() or (["stash"] if git.commit_of("refs/stash") else []),
            "ignored files": self._ignored(),
        }
        remarks = [_left_out(what, names) for what, names in found.items() if names]
        if plain := self._not_in_lfs():
            remarks.append(
                f"Git LFS tracks these, but they arrive as plain files: {listed(plain)}. To "
                "fix that, run: git add --renormalize ."
            )
        return remarks

    def changes(self, old: str, new: str) -> list[tuple[str, list[str], int]]:
        """Return (path, raw diff fields, new size) for each file that differs between two trees."""
        found = self.git.names("diff-tree", "-r", "-z", "--no-renames", old, new)
        fields = [line[1:].split() for line in found[::2]]
        asked = "".join(f"{entry[3]}\n" for entry in fields).encode()
        sizes = self.git.word("cat-file", "--batch-check=%(objectsize)", stdin=asked).split("\n")
        return [
            (found[2 * index + 1], entry, int(sizes[index]) if sizes[index].isdigit() else 0)
            for index, entry in enumerate(fields)
        ]

    def commit(self, tree: str, parents: list[str], subject: str, date: str = "") -> str:
        """Commit `tree` on top of `parents`, and return the commit ID.

        If there is one parent and it has the same files, return that parent instead. `date`
        defaults to the last parent's date, so that the same files always give the same commit ID.
        """
        log = ("log", "-1", "--no-show-signature", "--date=raw", "--format=%T @%cd")
        parent_tree, parent_date = self.git.word(*log, parents[-1], "--").split(" ", 1)
        if tree == parent_tree and len(parents) == 1:
            return parents[0]
        date = date or parent_date
        git = self.git.with_variables(GIT_AUTHOR_DATE=date, GIT_COMMITTER_DATE=date)
        options = [word for parent in parents for word in ("-p", parent)]
        message = f"{subject}\n".encode(errors="replace")
        return str(git.word("commit-tree", "--no-gpg-sign", *options, tree, stdin=message))

    def without_large_files(self, parent: str, bytes_max: int) -> tuple[str, list[str]]:
        """Revert the largest changes since `parent` until the rest fit in `bytes_max`.

        Returns the resulting tree and the reverted paths.
        """
        changes = self.changes(parent, self.tree)
        large = _largest({path: size for path, _, size in changes}, bytes_max)
        if not large:
            return self.tree, []
        old = {path: f"{fields[0]} {fields[2]}" for path, fields, _ in changes}
        self.git.run("read-tree", self.tree)
        self._update("--index-info", paths=(f"{old[path]}\t{path}" for path in large))
        return self.git.word("write-tree"), large

    def _copied_files(self) -> list[str]:
        """Return the private files that the agent's `copy_files` setting copied into the clone.

        Files that are tracked in the commit `base` are excluded.
        """
        try:
            names = os.fsdecode((self.git.folder / COPIED).read_bytes()).splitlines()
        except FileNotFoundError:
            return []
        git = self.git.with_variables(GIT_LITERAL_PATHSPECS="1")
        committed = git.names("ls-tree", "-z", "--name-only", self.base, "--", *names)
        return [name for name in names if name not in committed]

    def _withhold_copied_files(self) -> None:
        """Remove the private files listed in the `copy_files` setting from this snapshot.

        If the agent has committed any of them, `head` moves back to before that commit.
        """
        self._update("--force-remove", "--stdin", paths=self._copied)
        git = self.git.with_variables(GIT_LITERAL_PATHSPECS="1")
        oldest_first = ("rev-list", "--full-history", "--topo-order", "--reverse")
        tip = self.head
        while found := git.word(*oldest_first, f"{self.base}..{self.head}", "--", *self._copied):
            self.head = git.commit_of(f"{found.split()[0]}^") or self.base
        if self.head != tip:
            log = ("log", "-z", "--no-show-signature", "--format=%s", f"{self.head}..{tip}", "--")
            what = "commits with a copied file in their history (their other changes are included)"
            self._leave_out(what, git.names(*log))

    def _changed_paths(self) -> list[str]:
        """Return the paths that differ from the index, including files in nested repositories."""
        git = self.git
        entries = (line.split("\t", 1) for line in git.names("ls-files", "-z", "--stage"))
        links = {path for fields, path in entries if fields.startswith(_GITLINK)}
        worktrees = self._work_trees()
        self._leave_out("work trees", sorted(worktrees))
        submodules = self._submodules(links - worktrees)
        used = (path for path in submodules if any(git.folder.joinpath(path).glob("*")))
        self._leave_out("files in submodules", sorted(used))
        inner = {path for path in links - submodules if any(git.folder.joinpath(path).glob("*"))}
        self._update("--force-remove", "--stdin", paths=inner)
        seen = set(worktrees)
        while True:
            new = git.names("ls-files", "-z", "--others", "--exclude-standard")
            unread = git.warnings.partition("could not open directory ")[2]
            inner = {path[:-1] for path in new if path.endswith("/")} - seen
            if not inner:
                break
            # Git only descends into a nested repository if the index has a file there.
            empty = git.word("hash-object", "-w", "--stdin")
            lines = (f"100644 {empty}\t{path}/{_PLACEHOLDER}" for path in inner)
            self._update("--index-info", paths=lines)
            seen |= inner
        self._leave_out("folders that cannot be read", [unread] if unread else [])
        changed = git.names("ls-files", "-z", "--modified", "--deleted")
        new = [path for path in new if not (path.endswith("/") or self._is_in_virtualenv(path))]
        return [path for path in dict.fromkeys((*changed, *new)) if path not in submodules]

    def _add_files(self, paths: list[str]) -> None:
        """Add `paths` to the index, skipping any that would make git reject the whole batch."""
        top = self.git.folder.resolve()
        sizes = {}
        gone = []
        for path in paths:
            file = top / path
            if path.count("/") >= DEPTH_MAX:
                self._leave_out("files in folders that are too deep", [path])
            elif (size := _size_of(file)) is None:
                gone.append(path)
            elif file.is_symlink() or os.access(file, os.R_OK):
                sizes[path] = size
            else:
                self._leave_out("files that cannot be read", [path])
        large = _largest(sizes, READ_BYTES_MAX)
        self._leave_out(_TOO_LARGE, large)
        self._update("--force-remove", "--stdin", paths=gone)
        self._update("--add", "--remove", "--replace", "--stdin", paths=sizes.keys() - large)
        if "Ignoring path" in self.git.warnings:
            self._leave_out("names that git refuses", [self.git.warnings])

    def _update(self, *options: str, paths: Iterable[str]) -> None:
        self.git.warnings = ""
        if given := "".join(f"{path}\0" for path in paths):
            self.git.run("update-index", "-z", *options, stdin=os.fsencode(given))

    def _leave_out(self, what: str, names: list[str]) -> None:
        self._left_out.setdefault(what, []).extend(names)

    def _work_trees(self) -> set[str]:
        """Return the paths of the clone's linked worktrees, relative if inside the clone."""
        lines = self.git.word("worktree", "list", "--porcelain").split("\n")
        paths = [line.partition(" ")[2] for line in lines if line.startswith("worktree ")]
        top = f"{self.git.folder.resolve()}/"
        return {path[len(top) :] if path.startswith(top) else path for path in paths[1:]}

    def _submodules(self, links: set[str]) -> set[str]:
        """Return the gitlinks that are real submodules, as opposed to nested repositories."""
        if not links:
            return set()
        declared = []
        with suppress(GitFailed):
            declared = self.git.names("config", "-z", "-f", ".gitmodules", "--get-regexp", "path$")
        cloned = self.git.names("ls-tree", "-r", "-z", self.base)
        known = {line.partition("\t")[2] for line in cloned if line.startswith(_GITLINK)}
        return links & (known | {line.partition("\n")[2] for line in declared})

    def _is_in_virtualenv(self, path: str) -> bool:
        """Return whether `path` is inside a Python virtualenv, identified by its pyvenv.cfg."""
        for folder in reversed(list(PurePosixPath(path).parents)[:-1][-DEPTH_MAX:]):
            if folder not in self._environments:
                marker = self.git.folder / folder / "pyvenv.cfg"
                self._environments[folder] = os.path.lexists(marker)
            if self._environments[folder]:
                return True
        return False

    def _ignored(self) -> list[str]:
        """Return the untracked paths that git ignores, except for caches and generated files."""
        options = ("--others", "--ignored", "--exclude-standard", "--directory")
        found = sorted(self.git.names("ls-files", "-z", *options))
        return [
            path
            for index, path in enumerate(found)
            if not (path.endswith("/") and "".join(found[index + 1 : index + 2]).startswith(path))
            and path not in self._copied
            and _GENERATED.isdisjoint(path.split("/"))
            and not path.endswith((".pyc", ".egg-info/"))
            and not self._is_in_virtualenv(f"{path}x")
            and not (path.endswith("/") and not any(self.git.folder.joinpath(path).glob("*")))
        ]

    def _not_in_lfs(self) -> list[str]:
        """Return the changed files that Git LFS tracks but that are not LFS pointers."""
        changes = {
            path: (fields[3], size) for path, fields, size in self.changes(self.base, self.tree)
        }
        asked = os.fsencode("".join(f"{path}\0" for path, (_, size) in changes.items() if size))
        found = self.git.names("check-attr", "-z", "--stdin", "filter", stdin=asked)
        paths = (found[at - 2] for at in range(2, len(found), 3) if found[at] == "lfs")
        return [
            path
            for path in paths
            if changes[path][1] > _POINTER_BYTES_MAX
            or not self.git.run("cat-file", "blob", changes[path][0]).startswith(b"version https:")
        ]


def _size_of(file: Path) -> int | None:
    """Return the size of a regular file or symlink, or None if git cannot store the path."""
    with suppress(OSError):
        state = file.lstat()
        is_stored = stat.S_ISREG(state.st_mode) or stat.S_ISLNK(state.st_mode)
        if is_stored and os.path.realpath(file.parent) == str(file.parent):
            return state.st_size
    return None


def _largest(sizes: dict[str, int], bytes_max: int) -> list[str]:
    """Return the fewest paths to drop so that the remaining sizes total at most `bytes_max`."""
    total = sum(sizes.values())
    found = []
    for path in sorted(sizes, key=lambda path: (-sizes[path], path)):
        if total <= bytes_max:
            break
        total -= sizes[path]
        found.append(path)
    return found


def _left_out(what: str, names: list[str]) -> str:
    return f"Left out, {what}: {listed(names)}."
