"""Install the libraries of a tier 2 package, and import it once, before the agent is switched.

Both can take minutes, so they run outside `EditedNode.run`, where they would delay `agents deny`.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from akshi_mesh.authoring.environments.space import LibrariesTooLarge, LibraryQuota
from akshi_mesh.authoring.environments.store import CodeStore, StoredCode
from akshi_mesh.authoring.package_index import IndexUnreachable, NoWheel
from akshi_mesh.authoring.runner import import_failure, require_jail
from akshi_mesh.errors import CommandFailed, OperatorError, UsageError
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.preview import load
from akshi_mesh.features.agents.operations import DoesNotStart, LibrariesNotInstalled
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.runtimes.native.runner.code import RunnerCode


async def install_for(node: EditedNode, upload: str, deployer: str, bytes_max: int) -> None:
    """Install an uploaded package's libraries. Raises LibrariesNotInstalled."""
    package = await trio.to_thread.run_sync(load, node, upload, None)
    if package.lock is not None:
        await trio.to_thread.run_sync(_require_jail, node)
        with _classifying_failures():
            await trio.to_thread.run_sync(
                CodeStore(node.home).install_lock,
                package.lock,
                lambda _: None,
                trio.from_thread.check_cancelled,
                LibraryQuota(deployer, bytes_max),
            )


async def prepare(node: EditedNode, spec: AgentSpec, code: RunnerCode, *, trial: bool) -> None:
    """Make sure that `code` can run. Raises LibrariesNotInstalled or DoesNotStart."""
    await trio.to_thread.run_sync(_require_jail, node)
    with _classifying_failures():
        await StoredCode(CodeStore(node.home)).wait_installed(code)
    if trial and (why := await import_failure(spec, code)):
        raise DoesNotStart(spec.name, spec.version, why=why)


def _require_jail(node: EditedNode) -> None:
    config = node.last_config()
    try:
        require_jail(config)
    except UsageError as error:
        raise LibrariesNotInstalled("unsupported", str(error), error.hint) from error


@contextmanager
def _classifying_failures() -> Iterator[None]:
    try:
        yield
    except NoWheel as error:
        raise LibrariesNotInstalled("unsupported", str(error), error.hint) from error
    except LibrariesTooLarge as error:
        raise LibrariesNotInstalled("too-large", str(error), error.hint) from error
    except (IndexUnreachable, CommandFailed) as error:
        raise LibrariesNotInstalled("retry", str(error), error.hint) from error
    except OperatorError as error:
        # pip's own message can name the folder of wheels.
        why = " ".join("<PATH>" if "/" in word else word for word in str(error).split())
        raise LibrariesNotInstalled("invalid", why, error.hint) from error
    except (InvalidAgent, OSError) as error:
        why = "could not write to the folder for agents' libraries"
        raise LibrariesNotInstalled("retry", why, str(error)) from error
