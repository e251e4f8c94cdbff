"""Sign agent packages with the node's key, and delete the files of removed agents."""

import hashlib
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.agents.operations import PackedAgent
from akshi_mesh.process.home import Home
from identity.errors import PassphraseNeeded
from identity.files import load_node_key
from identity.keys import SigningKey
from sandbox.agent_spec import AgentSpec

if TYPE_CHECKING:
    from akshi_mesh.context.stopped_node import StoppedNode

CHUNK_BYTES = 64 << 10  # scanned for secrets per event loop step
OVERLAP_BYTES = 16 << 10  # longer than any secret, so none is split between chunks


@dataclass(frozen=True, slots=True)
class AgentFiles:
    """Builds signed packages from a node's agents, and deletes the files of removed agents.

    Attributes:
        key: returns the node's signing key.
        cleaner: returns a function that redacts the node's secrets from a string.
        release: stops an agent's database process.
    """

    home: Home
    key: Callable[[], SigningKey]
    cleaner: Callable[[], Callable[[str], str]]
    release: Callable[[str], None] = lambda _: None

    async def pack(
        self,
        spec: AgentSpec,
        written: Mapping[str, Any],
        version: str | None,
        include: Sequence[str],
        memory_mb: int | None,
    ) -> PackedAgent:
        """Build and sign an agent's package. `written` is the agent's table in runtime.toml.

        Raises:
            BadRequest: the agent cannot be packed, or contains one of the node's secrets.
            InvalidAgent, Malformed, OSError: its files cannot be read, or exceed package limits.
        """
        import trio

        from akshi_mesh.features.agents.packages.contents import (
            contents_of,
            manifest_of,
            not_packed,
        )
        from akshi_mesh.features.agents.packages.format import write_package

        key = self.key()
        cleaned = self.cleaner()
        contents = await trio.to_thread.run_sync(contents_of, spec, include)
        manifest = await trio.to_thread.run_sync(
            partial(manifest_of, memory_mb=memory_mb),
            spec,
            written,
            contents,
            key.public_key,
            version,
        )
        text = manifest.schedule and manifest.schedule.text
        about = "\n".join([manifest.description, text or "", *manifest.wants]).encode()
        for path, data in (("runtime.toml", about), *contents.own()):
            for start in range(0, len(data), CHUNK_BYTES):
                text = data[start : start + CHUNK_BYTES + OVERLAP_BYTES].decode(errors="replace")
                if cleaned(text) != text:
                    raise BadRequest(
                        f"{path} contains one of this node's secrets; remove it from the file"
                    )
                await trio.lowlevel.checkpoint()
        data = await trio.to_thread.run_sync(write_package, manifest, contents.files, key)
        head = data[: len(data) - sum(map(len, contents.files.values()))]
        digest = hashlib.sha256(head).hexdigest()
        return PackedAgent(
            spec.name,
            manifest.version,
            manifest.did,
            digest,
            contents.left_out,
            data,
            not_packed(spec, written, has_memory=memory_mb is not None),
            contents.ignored,
        )

    def purge(self, name: str) -> list[str]:
        """Delete an agent's database and unpacked packages. Raises OSError.

        Return the kinds of data that were deleted: "database", "packages", both or neither.
        """
        from sandbox.agents.databases import delete_database

        self.release(name)
        found = ["database"] if delete_database(self.home.databases_path, name) else []
        if (packages := self.home.packages_path / name).is_dir():
            shutil.rmtree(packages)
            found.append("packages")
        return found


def files_offline(node: StoppedNode) -> AgentFiles:
    """Return a helper that packs agents and deletes their files while the node is stopped."""

    def key() -> SigningKey:
        try:
            return load_node_key(node.home.path)
        except PassphraseNeeded as sealed:
            why = "the node's key has a passphrase, so only the running node can sign packages"
            raise BadRequest(why, hint="akshi-node run --detach") from sealed

    def cleaner() -> Callable[[str], str]:

        node.home_hooks.secrets.open_broker(node)
        return node.cleaned

    return AgentFiles(node.home, key, cleaner)
