"""The node's part: sign the package of an agent, and delete what a removed one has left."""

import hashlib
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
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

PIECE_BYTES = 64 << 10  # searched for secrets in one turn of the loop
OVERLAP_BYTES = 16 << 10  # more than a secret has


@dataclass(frozen=True, slots=True)
class AgentFiles:
    """The files of agents in a home.

    Attributes:
        key: returns the key of the node.
        cleaner: returns a function that removes the node's secrets from a text.
        release: ends the database process of an agent.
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
    ) -> PackedAgent:
        """Return the package of an agent, whose section of runtime.toml is `written`.

        Raises:
            BadRequest: the agent cannot have one, or a secret of the node would be in it.
            InvalidAgent, Malformed, OSError: its files cannot be read, or fit into no package.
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
            manifest_of, spec, written, contents, key.public_key, version
        )
        text = manifest.schedule and manifest.schedule.text
        about = "\n".join([manifest.description, text or "", *manifest.wants]).encode()
        for path, data in (("runtime.toml", about), *contents.own()):
            for start in range(0, len(data), PIECE_BYTES):
                text = data[start : start + PIECE_BYTES + OVERLAP_BYTES].decode(errors="replace")
                if cleaned(text) != text:
                    raise BadRequest(f"{path} has a secret of this node; take it out of the file")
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
            not_packed(spec, written),
        )

    def purge(self, name: str) -> list[str]:
        """Delete the database and the packages of an agent; return which it had. Raises OSError."""
        from sandbox.agents.databases import delete_database

        self.release(name)
        found = ["database"] if delete_database(self.home.databases_path, name) else []
        if (packages := self.home.packages_path / name).is_dir():
            shutil.rmtree(packages)
            found.append("packages")
        return found


def files_offline(node: "StoppedNode") -> AgentFiles:
    """Return the files of a node that does not run."""

    def key() -> SigningKey:
        try:
            return load_node_key(node.home.path)
        except PassphraseNeeded as sealed:
            why = "the key of the node has a passphrase, so only the running node can sign"
            raise BadRequest(why, hint="akshi-node run --detach") from sealed

    def cleaner() -> Callable[[str], str]:
        from akshi_mesh.context.hooks import home_hooks

        home_hooks().secrets(node)
        return node.cleaned

    return AgentFiles(node.home, key, cleaner)
