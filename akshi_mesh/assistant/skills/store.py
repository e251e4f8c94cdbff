"""The pinned copies of skills, one JSON file each: `pinned-skills/SHA256.json` in the home."""

import hashlib
import json
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from akshi_mesh.process.home import Home
from identity.files import replace_file
from sandbox.assistant.calls.skills import StoredSkill
from sandbox.errors import ActFailed, FaultCode
from sandbox.rules.skill_pins import SkillPin

if TYPE_CHECKING:
    from akshi_mesh.assistant.skills.folder import SkillFolder

FORMAT: Final = 1


@dataclass(eq=False, repr=False)
class SkillStore:
    """Stores skills by content hash. Implements `SkillPort`. Its file access blocks."""

    home: Home
    # Every prompt lists the descriptions, and the content behind a hash never changes.
    _descriptions: dict[str, str] = field(default_factory=dict, init=False)

    def add(self, skill: SkillFolder) -> SkillPin:
        """Store the text files of `skill`, and return its pin. Raises OSError."""
        stored = {"format": FORMAT, "description": skill.description, "files": skill.texts}
        data = json.dumps(stored, ensure_ascii=False, sort_keys=True).encode()
        pin = SkillPin(skill.name, hashlib.sha256(data).hexdigest())
        self.home.skills_path.mkdir(mode=0o700, exist_ok=True)
        replace_file(self.home.skills_path / f"{pin.digest}.json", data)
        return pin

    def prune(self, kept: Collection[SkillPin]) -> None:
        """Delete all skills except `kept`. Raises OSError."""
        digests = {pin.digest for pin in kept}
        for path in self.home.skills_path.glob("*.json"):
            if path.stem not in digests:
                path.unlink(missing_ok=True)

    def known_description(self, pin: SkillPin) -> str | None:
        return self._descriptions.get(pin.digest)

    def load(self, pin: SkillPin) -> StoredSkill:
        try:
            data = (self.home.skills_path / f"{pin.digest}.json").read_bytes()
        except OSError:
            data = b""
        is_intact = bool(data) and hashlib.sha256(data).hexdigest() == pin.digest
        stored = json.loads(data) if is_intact else {}
        if stored.get("format") != FORMAT:
            why = f"the copy of the skill {pin.name} is missing or damaged; add the skill again"
            raise ActFailed(FaultCode.UNAVAILABLE, why)
        self._descriptions[pin.digest] = stored["description"]
        return StoredSkill(stored["description"], stored["files"])
