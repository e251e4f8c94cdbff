"""The options that set a node up: keep them in runtime.toml, or say that they are not kept."""

import os
import shlex
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Self

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.process.config_change import changing

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config

# `restart` repeats the command line. These name the options that the file has taken over.
_KEPT_LISTEN: Final = "_AKSHI_KEPT_LISTEN"
_KEPT_PEERS: Final = "_AKSHI_KEPT_PEERS"


@dataclass(slots=True)
class StartOptions:
    """`--listen` and `--peer` of one start. An option that is kept gives way to the file."""

    session: Session
    listen: str | None
    peers: tuple[str, ...]
    keeps_listen: bool
    keeps_peers: bool

    @classmethod
    def of(
        cls, session: Session, *, listen: str | None, peers: tuple[str, ...], keep: bool, init: bool
    ) -> Self:
        """Return the options. `init` keeps an address only if the file has none."""
        listen = None if _KEPT_LISTEN in os.environ else listen
        peers = () if _KEPT_PEERS in os.environ else peers
        keeps_listen = listen is not None and (
            keep or (init and written_listen(session) in (None, listen))
        )
        return cls(session, listen, peers, keeps_listen, keeps_peers=keep and bool(peers))

    def config(self) -> "Config":
        """Return the configuration as its file is now, with the options."""
        return self.session.config().with_command_line(listen=self.listen, peers=self.peers)

    def keep(self, *, is_watched: bool) -> None:
        """Write the options that are to be kept. Call this once they have worked."""
        if not (self.keeps_listen or self.keeps_peers):
            if is_watched and self.listen is not None:
                self._note_forgotten()
            return
        try:
            keep(self.session, listen=self.listen, peers=self.peers if self.keeps_peers else ())
        except UsageError as failure:
            output.note(f"the options hold for this start only: {failure}")
            return
        self.listen = None
        os.environ[_KEPT_LISTEN] = "1"
        if self.keeps_peers:
            self.peers = ()
            os.environ[_KEPT_PEERS] = "1"

    def _note_forgotten(self) -> None:
        written = self.session.config()
        now = written.with_command_line(listen=self.listen, peers=()).mesh
        later = written.mesh
        if now.listen is not None and not now.listen.is_local and now.listen != later.listen:
            then = f"listen on {later.listen}" if later.listen else "do not listen"
            output.note(f"without --keep, --listen holds for this start only; later ones {then}")


def note_other_config(session: Session) -> None:
    """Say so if the node ran with a `-c` that is missing now: it would lack its agents."""
    last = session.home.last_config()
    own = session.home.config_path.resolve()
    if session.config_path is None and last and last.resolve() != own:
        output.note(f"the last start had -c {shlex.quote(str(last))}; without it, that is not read")


def keep(session: Session, *, listen: str | None, peers: tuple[str, ...] = ()) -> None:
    """Set `listen` under [mesh], and add `peers`; a peer that is there gets its new address.

    Raises:
        UsageError: the file cannot be changed, and is as it was.
    """
    with changing(session.config_path or session.home.config_path) as edit:
        if listen is not None and edit.get(("mesh", "listen")) != listen:
            edit.set(("mesh", "listen"), listen)
        for peer in peers:
            known = [one.partition("@")[0] for one in edit.get(("mesh", "peers"), [])]
            did, has_address, _ = peer.partition("@")
            if did not in known:
                edit.append(("mesh", "peers"), peer)
            elif has_address:
                edit.set(("mesh", "peers", known.index(did)), peer)
    if edit.is_changed:
        output.note(f"kept for later starts, under [mesh] in {edit.path}")


def written_listen(session: Session) -> object:
    """Return `listen` as the configuration file has it; None if it has none."""
    from akshi_mesh.config.edit import ConfigEdit

    edit = ConfigEdit(session.config_path or session.home.config_path)
    return edit.get(("mesh", "listen"))
