"""Save the `--listen` and `--peer` options to runtime.toml, or warn that they are temporary."""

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

# `restart` re-executes the command line. These environment variables mark the options that were
# already saved, so that they do not override later edits to the file.
_KEPT_LISTEN: Final = "_AKSHI_KEPT_LISTEN"
_KEPT_PEERS: Final = "_AKSHI_KEPT_PEERS"


@dataclass(slots=True)
class StartOptions:
    """The `--listen` and `--peer` options of `run`, and whether to save them to runtime.toml."""

    session: Session
    listen: str | None
    peers: tuple[str, ...]
    keeps_listen: bool
    keeps_peers: bool

    @classmethod
    def of(
        cls, session: Session, *, listen: str | None, peers: tuple[str, ...], keep: bool, init: bool
    ) -> Self:
        """Collect the options of the `run` command, and decide which to save to runtime.toml.

        If `keep` is true, both `listen` and `peers` will be saved. If only `init` is true, `listen`
        will be saved unless the file already sets a different address.
        """
        listen = None if _KEPT_LISTEN in os.environ else listen
        peers = () if _KEPT_PEERS in os.environ else peers
        keeps_listen = listen is not None and (
            keep or (init and written_listen(session) in (None, listen))
        )
        return cls(session, listen, peers, keeps_listen, keeps_peers=keep and bool(peers))

    def config(self) -> Config:
        """Load the configuration file and apply the command-line options to it."""
        return self.session.config().with_command_line(listen=self.listen, peers=self.peers)

    def keep(self, *, is_watched: bool) -> None:
        """Save `--listen` and `--peer` to runtime.toml, if the user asked for that.

        Call this after the node has started with those options. If nothing is to be saved and
        `is_watched` is true, warn when a non-local `--listen` address applies to this start only.
        """
        if not (self.keeps_listen or self.keeps_peers):
            if is_watched and self.listen is not None:
                self._note_forgotten()
            return
        try:
            keep(self.session, listen=self.listen, peers=self.peers if self.keeps_peers else ())
        except UsageError as failure:
            output.note(f"the options apply to this start only: {failure}")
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
            output.note(f"without --keep, --listen applies to this start only; later starts {then}")


def note_other_config(session: Session) -> None:
    """Warn if the node last ran with another configuration file (`-c`) and none is given now.

    The agents in that file would otherwise disappear without explanation.
    """
    last = session.home.last_config()
    own = session.home.config_path.resolve()
    if session.config_path is None and last and last.resolve() != own:
        output.note(
            f"the last start used -c {shlex.quote(str(last))}; that file is not read without "
            "the option"
        )


def keep(session: Session, *, listen: str | None, peers: tuple[str, ...] = ()) -> None:
    """Save `listen` and `peers` in the [mesh] section of runtime.toml.

    If a peer is already listed, only its address is updated.

    Raises:
        UsageError: The file could not be written, and is unchanged.
    """
    with changing(session.config_path or session.home.config_path) as edit:
        if listen is not None and edit.get(("mesh", "listen")) != listen:
            edit.set(("mesh", "listen"), listen)
        for peer in peers:
            known = [entry.partition("@")[0] for entry in edit.get(("mesh", "peers"), [])]
            did, has_address, _ = peer.partition("@")
            if did not in known:
                edit.append(("mesh", "peers"), peer)
            elif has_address:
                edit.set(("mesh", "peers", known.index(did)), peer)
    if edit.is_changed:
        output.note(f"saved for later starts, under [mesh] in {edit.path}")


def written_listen(session: Session) -> object:
    """Return the raw `listen` value from the configuration file, or None if it is not set."""
    from akshi_mesh.config.edit import ConfigEdit

    edit = ConfigEdit(session.config_path or session.home.config_path)
    return edit.get(("mesh", "listen"))
