"""`init`, `whoami` and `wasm-only`: create a node, print its name, and allow agents on a Mac."""

from typing import TYPE_CHECKING, Annotated

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.cli.wasm_only import confirm_choice, offer_choice, write_choice
from akshi_mesh.errors import UsageError
from akshi_mesh.process.config_change import changing, config_file
from akshi_mesh.process.home import Home, did_of

if TYPE_CHECKING:
    from identity.keys import Did

# Everything is commented out, so a new node grants nothing until its owner edits the file.
TEMPLATE = """\
# Nothing is allowed until you write it here. docs/reference/runtime-toml.md explains every key.

#[mesh]
#listen = "127.0.0.1:4820"
#peers = ["did:key:z6Mk...@192.0.2.7:4820"]

# An agent in Python. The command `agents add assistant.py` writes such lines for you.
#[[agents]]
#name = "assistant"
#source = "assistant.py"

#[agents.capabilities]
#filesystem = true
#inference = true
#mcp = true

#[agents.filesystem]
#allowed = ["shelf"]

# Its tools, from an MCP server. The command: `mcp add NAME --agent assistant -- npx -y PACKAGE`.
#[[agents.mcp_servers]]
#name = "docs"
#url = "https://mcp.example.com/mcp"
#tools = ["search"]

# A model. The command: `models add ollama`, or with the name or URL of another provider.
#[[router.routes]]
#name = "local"
#provider = "ollama"
#base_url = "http://127.0.0.1:11434"
#model = "llama3.2"

# Only behind a proxy.
#[proxy]
#url = "http://proxy.example.com:3128"
"""


def register(app: click.Group) -> None:
    command(app, "init")(init)
    command(app, "whoami")(whoami)
    command(app, "wasm-only")(wasm_only)


def init(
    session: Session,
    *,
    passphrase: Annotated[
        bool,
        Option("--passphrase", help="Encrypt the key with a passphrase, and ask for it."),
    ] = False,
) -> None:
    """Create a new node, with a key and an empty configuration.

    Example: akshi-node init
    """
    home = session.home
    is_new = not home.config_path.exists() and session.config_path is None
    did = str(_create(home, asks_passphrase=passphrase))
    session.answer(
        {"did": did, "home": str(home.path), "revocation": str(home.revocation_path)},
        text=(did, f"home {home.path}"),
    )
    output.hint(f"keep a copy of {home.revocation_path} elsewhere: you need it to revoke this key")
    if is_new:
        offer_choice(home)


def wasm_only(
    session: Session,
    *,
    yes: Annotated[bool, Option("--yes", help="Do not ask; for scripts.")] = False,
) -> None:
    """On macOS, let agents run with WebAssembly as their only barrier.

    Example: akshi-node wasm-only
    """
    from identity.files import write_private

    confirm_choice(yes=yes)
    home = session.home
    home.make_lockable()  # the node itself may come later
    path = config_file(session.last_config(), home)
    if not path.exists():
        write_private(path, TEMPLATE.encode())
    write_choice(path)
    session.answer({"minimum": "wasm", "config": str(path)}, text=f'{path} has minimum = "wasm"')
    if home.is_held():
        output.hint("akshi-node restart")


def ensure_node(session: Session, *, network: str = "") -> None:
    """Create a node as `init` does, if the home has none; `network` is for its configuration."""
    home = session.home
    if not has_node(home):
        is_new = not home.config_path.exists() and session.config_path is None
        configured = session.config().mesh.network
        network = (is_new and network) or configured
        did = _create(home, network=network)
        if network != configured:
            with changing(home.config_path) as edit:
                edit.set(("mesh", "network"), network)
        output.note(f"created the node {did} in {home.path}")
        if is_new:
            offer_choice(home)


def has_node(home: Home) -> bool:
    """Return whether `home` has the key of a node."""
    from identity.files import NODE_KEY

    return (home.security / NODE_KEY).exists()


def _create(home: Home, *, asks_passphrase: bool = False, network: str = "") -> "Did":
    from akshi_mesh.cli.passphrase import ask_new
    from identity.envelope import NETWORK
    from identity.errors import FileExists
    from identity.files import create_node_key, write_private

    taken = UsageError(f"{home.path} already contains a node", hint="akshi-node whoami")
    if has_node(home):
        raise taken
    if home.staged_path.exists():  # the database of that node may be here, without its key
        raise UsageError(f"{home.path}: a restore was interrupted", hint="akshi-node restore FILE")
    sealed_with = ask_new() if asks_passphrase else None  # ask before any file is written
    with home.created() as made:
        try:
            key = create_node_key(home.path, sealed_with, network=network or NETWORK)
        except FileExists as failure:
            raise taken from failure
        home.api_token()
        if not home.config_path.exists():
            made.append(home.config_path)
            write_private(home.config_path, TEMPLATE.encode())
    return key.did


def whoami(session: Session) -> None:
    """Print the DID of this node, by which others know it.

    Example: akshi-node whoami
    """
    session.require_home()
    did = str(did_of(session.home))
    session.answer({"did": did}, text=did)
