"""Run a temporary node with one of the owner's routes, without writing to the owner's home."""

from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

import tomlkit

from akshi_mesh.cli.node_process import NodeProcess, running_nodes
from akshi_mesh.cli.session import Session
from akshi_mesh.client import Client
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.context.stopped_node import StoppedNode, open_database
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.inference import operations as inference
from akshi_mesh.features.inference.config import TRANSCRIPTION, RouterConfig
from akshi_mesh.features.inference.routes import RouteSpec
from akshi_mesh.features.secrets import operations as secrets
from akshi_mesh.process.home import SECRETS_KEY_FILE
from sandbox.errors import PortRefused
from sandbox.rules.secrets import SecretBinding


def route_to_try(session: Session, name: str | None) -> RouteSpec:
    """Return the route `name`, or the default. Raises UsageError if it cannot be tried here."""
    section = session.last_config().section(RouterConfig)
    hint = "choose a language model from: akshi-node models list"
    if name == TRANSCRIPTION and section.transcription:
        raise UsageError("a transcription route cannot run an assistant", hint=hint)
    listed = session.call(inference.routes)
    if not listed:
        raise UsageError("this node has no models", hint="akshi-node models add PROVIDER")
    matches = (info for info in listed if info.name == name or (info.is_default and name is None))
    chosen = next(matches, None)
    if chosen is None:
        raise UsageError(f"no model {name!r}" if name else "no model is the default", hint=hint)
    if chosen.node:
        why = f"{chosen.name} is borrowed from {chosen.node}, which does not trust a temporary node"
        raise UsageError(why, hint="run this command on that node")
    for route in section.spec.routes:
        if route.name == chosen.name and not route.only_embeds:
            return route
    raise UsageError(f"{chosen.name} cannot run an assistant", hint=hint)


@contextmanager
def node_with(route: RouteSpec, session: Session, directory: Path) -> Iterator[Client]:
    """Run a node in `directory` that has `route`, its API key, and the owner's proxy.

    Raises:
        Refused: The API key could not be read from the owner's vault.
        CommandFailed: The node did not start.
    """
    stored = _secrets_for(route, session)
    node = NodeProcess.create("the temporary node", directory, _config_for(route, session))
    with running_nodes([node], listen="off"):
        for binding, value in stored.items():
            node.client.call(
                secrets.set_,
                binding.name,
                value,
                endpoints=[binding.place],
                header=binding.header,
                format=binding.format,
                agent=binding.agent,
                key="file",
            )
        # The node has already loaded the key that encrypts its vault. Delete the key file now, so
        # that the copied secrets cannot be decrypted if a crash leaves this directory behind.
        (node.home.security / SECRETS_KEY_FILE).unlink(missing_ok=True)
        yield node.client


def _config_for(route: RouteSpec, session: Session) -> str:
    """Return a runtime.toml with `route` and the owner's timeout, proxy and sandbox settings."""
    original = ConfigEdit(Path(session.last_config().source or "")).values
    tables = [table for table in original["router"]["routes"] if table["name"] == route.name]
    router = {"routes": tables}
    if "timeout_secs" in original["router"]:
        router["timeout_secs"] = original["router"]["timeout_secs"]
    config = {key: original[key] for key in ("proxy", "sandbox") if key in original}
    return tomlkit.dumps(config | {"router": router})


def _secrets_for(route: RouteSpec, session: Session) -> Mapping[SecretBinding, str]:
    """Return the stored secrets that `route` needs. The node inherits those in the environment."""
    with closing(open_database(session.home, writes=False)) as database:
        node = StoppedNode(session.home_hooks, session.home, session.last_config, database)
        try:
            return session.home_hooks.secrets.stored_for(node, route.user, route.url)
        except PortRefused as refusal:
            raise Refused(f"could not use the key of {route.name}: {refusal.why}") from refusal
