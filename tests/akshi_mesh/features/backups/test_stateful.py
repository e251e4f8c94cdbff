"""After any fault, the last good state that a holder confirmed can be restored for a week.

The packer, the store and the `restore` command are real. The test stands in for the running node:
it orders the parts, carries them to the holders, and sets the holders' clock.
"""

import random
import re
import shlex
import shutil
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

import pytest

from akshi_mesh.features.backups import making, sealed, store
from akshi_mesh.features.backups.generations.files import Generations
from akshi_mesh.features.backups.label import CopyLabel
from akshi_mesh.features.backups.progress import PART_FILE, MadePart, own_folder
from akshi_mesh.features.backups.retention import DAY_MS, WEEK_MS
from akshi_mesh.features.backups.settings import CopyPermit, CopySettings
from akshi_mesh.process.home import Home
from akshi_mesh.program import packer
from identity.files import load_node_key, make_private_directory
from identity.recovery_code import format_recovery_code, recovery_key
from sync.errors import DatabaseDamaged
from sync.support import RELEASE
from tests.akshi_mesh.features.backups.sealed_parts import deliver, flip_bit
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

CODE = format_recovery_code(bytes(16))


@dataclass
class Confirmed:
    path: Path
    text: str
    home: Home
    fault_ms: int | None = None  # when a worse copy, or one from another machine, followed it


@dataclass
class Holder:
    root: Path
    is_folder: bool
    is_on: bool = True
    promised: list[Confirmed] = field(default_factory=list)  # ends with the last good state


class Scenario:
    def __init__(self, directory, seed):
        self.rng = random.Random(seed)
        self.directory = directory
        self.now_ms = 21_000 * DAY_MS + self.rng.randrange(30 * DAY_MS)
        self.notes = directory / "notes"
        self.notes.mkdir()
        node = world.node(directory, "server", world.agent("echo", "echo"))
        node.must("agents", "allow", "echo", f"filesystem:{self.notes}", "--write")
        with world.running(node):
            node.must("journal", "append", "diary", "an entry")
        self.home = Home(node.home)
        self.key = load_node_key(node.home)
        self.permit = CopyPermit.sign(recovery_key(CODE), self.key.public_key, "server")
        CopySettings(1, self.permit, "").save(self.home)
        self.holders = [Holder(directory / "pi", False), Holder(directory / "usb", True)]
        self.parts = ()
        self.text = ""  # of the note, or None while its disk is missing
        self.edit_and_copy()

    def copies(self, holder):
        return store.copies_in(store.folder_of(holder.root, self.key.public_key))

    def pack(self):
        base = self.parts[0] if self.parts and self.rng.random() < 0.8 else None
        make_private_directory(own_folder(self.home))
        folder = Path(mkdtemp(dir=own_folder(self.home)))
        where = (str(self.home.path), str(self.home.config_path), self.permit, str(folder))
        result = packer.pack(making.PackOrder(RELEASE, *where, base, None))
        sealed.sign_part(folder / PART_FILE, result.id, self.key)
        part = MadePart(result.id, 0, result.made_ms, result.is_complete)
        folder.rename(part.path_in(self.home).parent)
        self.parts = (base, part) if base else (part,)

    def offer(self, holder):
        self.now_ms += 60_000
        own = Generations.load(self.home).own
        label = CopyLabel(is_complete=self.parts[-1].is_complete, generation=own.id if own else b"")
        parts = [sealed.verify_part(part.path_in(self.home)) for part in self.parts]
        options = {"label": label, "is_owners_folder": holder.is_folder}
        deliver(holder.root, parts, self.now_ms, device=self.key, **options)
        for last in holder.promised[-1:]:
            if self.text is None or last.home != self.home:
                last.fault_ms = last.fault_ms or self.now_ms
        if self.text is not None:
            holder.promised.append(Confirmed(self.copies(holder)[0].path, self.text, self.home))

    def edit_and_copy(self):
        if self.text is not None:
            self.text = self.rng.randbytes(self.rng.randrange(4, 5_000)).hex()
            (self.notes / "note.md").write_text(self.text)
        self.pack()
        for holder in self.holders:
            if holder.is_on:
                self.offer(holder)

    def copy_often(self):
        for _ in range(7):
            self.edit_and_copy()

    def toggle_notes(self):
        if self.text is None:
            self.notes.mkdir(exist_ok=True)
            self.text = ""
        else:
            shutil.rmtree(self.notes)
            self.text = None
            if self.rng.random() < 0.5:
                self.notes.mkdir()  # an empty mount point
        self.edit_and_copy()

    def toggle_holder(self):
        holder = self.rng.choice(self.holders)
        holder.is_on = not holder.is_on

    def damage_database(self):
        data = self.home.database_path.read_bytes()
        self.home.database_path.write_bytes(data[:8_192] + bytes(8_192) + data[16_384:])
        with pytest.raises(DatabaseDamaged):
            self.pack()
        self.restore()

    def damage_held_copy(self):
        holder = self.rng.choice(self.holders)
        self.offer(holder)
        flip_bit(self.rng.choice(self.copies(holder)[0].files()))
        self.offer(holder)

    def pass_days(self):
        self.now_ms += self.rng.randrange(4 * DAY_MS)
        for holder in self.holders:
            store.prune(store.folder_of(holder.root, self.key.public_key), self.now_ms)

    def restore(self):
        """Lose the machine, restore from any holder, and run the command that it suggests."""
        holder = self.rng.choice(self.holders)
        shutil.rmtree(self.notes, ignore_errors=True)
        home = self.directory / f"home-{self.rng.randbytes(4).hex()}"
        done = world.typed(home, "restore", str(holder.root), "--yes", stdin=CODE.encode())
        if hint := re.search(r"hint: akshi-node --home (.* restore .*)", done.err):
            home, *words = shlex.split(hint[1])
            done = world.typed(home, *words, "--yes", stdin=CODE.encode())
        assert done.code == 0, done
        self.text = (self.notes / "note.md").read_text()
        assert self.text == holder.promised[-1].text
        self.home = Home(Path(home))
        self.parts = ()
        self.edit_and_copy()

    def check(self, holder):
        *earlier, last = holder.promised
        due = [state for state in earlier if self.now_ms - (state.fault_ms or 0) < WEEK_MS]
        for state in (*due, last):
            with TemporaryDirectory(dir=self.directory) as folder:
                for part in sealed.verify_copy(state.path):
                    sealed.unpack_part(part, recovery_key(CODE), Path(folder))
                assert next(Path(folder).rglob("note.md")).read_text() == state.text
        check = ("restore", str(holder.root), "--check")
        told = world.typed(self.directory / "none", *check, stdin=CODE.encode()).err
        last_of_home = {state.home: state for state in holder.promised}.values()
        for state in (*due, last):
            if state in last_of_home and state.path != self.copies(holder)[0].path:
                assert state.path.name in told


@pytest.mark.parametrize("seed", range(3))
def test_last_good_state_can_be_restored_for_a_week_after_any_fault(seed, monkeypatch):
    with world.directory() as directory:
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "default"))
        scenario = Scenario(directory, seed)
        faults = [scenario.damage_database, scenario.damage_held_copy, scenario.restore]
        others = [scenario.copy_often, scenario.toggle_notes, scenario.pass_days]
        steps = [*faults, *3 * others, *2 * [scenario.toggle_holder, scenario.edit_and_copy]]
        scenario.rng.shuffle(steps)
        for step in steps:
            step()
            for holder in scenario.holders:
                scenario.check(holder)
