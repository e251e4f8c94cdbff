"""Commands that change an agent's code or permissions: `agents add`, `update`, `deploy`, etc."""

import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated

from akshi_mesh.api.options import budget_option
from akshi_mesh.cli import output
from akshi_mesh.cli.agent_choices import Choices
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.dev import AllowOption, InheritOption, NameOption, PythonTierOption
from akshi_mesh.commands.agents.printing import ability_text, state_text
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations

DEPLOY_WAIT_S = 300
TierOption = Annotated[
    int | None,
    Option(
        "--tier",
        metavar="N",
        help="Isolation: 1 WebAssembly, 2 jailed process, 3 microVM. Detected by default.",
    ),
]
BudgetOption = Annotated[str | None, budget_option("Daily budget, such as 2.00USD.")]
SignerOption = Annotated[
    str | None, Option(metavar="DID", help="Accept the package only if this DID signed it.")
]
CommandOption = Annotated[
    str | None, Option("--command", metavar="TEXT", help="The command that starts a native agent.")
]
PortOption = Annotated[
    int | None, Option("--a2a-port", metavar="PORT", help="The port of the agent's A2A server.")
]
InstructionsOption = Annotated[
    str | None, Option(metavar="TEXT", help="The assistant's system prompt; - reads it from stdin.")
]
ModelOption = Annotated[
    str | None, Option(metavar="NAME", help="The model for the assistant or a coding agent.")
]
WorkspaceOption = Annotated[
    str | None, Option(metavar="DIR", help="The git repository that a coding agent works on.")
]
IndexesOption = Annotated[
    bool | None,
    Option("--indexes/--no-indexes", help="Let a coding agent use your package indexes."),
]
ResumeOption = Annotated[
    bool | None,
    Option(
        "--resume/--no-resume",
        help="Resume a coding agent's tasks after a restart.",
    ),
]
CopyFileOption = Annotated[
    list[str] | None,
    Option(
        "--copy-file",
        metavar="PATH",
        help="Copy this git-ignored file, such as .env, into a coding agent's clones. Repeatable.",
    ),
]
CopyEnvOption = Annotated[
    list[str] | None,
    Option(
        "--copy-env",
        metavar="FILE",
        help="Give a native agent the non-secret variables in its FILE, such as .env. Repeatable.",
    ),
]
ReserveUrlOption = Annotated[
    list[str] | None,
    Option(
        "--url-env",
        metavar="VARIABLE",
        help="Reserve this variable for a PostgreSQL URL, which `agents allow` fills. Repeatable.",
    ),
]
AcceptRecipeOption = Annotated[
    bool, Option("--accept-recipe", help="Install from a recipe file without a prompt.")
]
PythonOption = Annotated[
    bool, Option("--python", help="Let the assistant run Python code, with no permissions.")
]
SourceArgument = Annotated[
    str, Argument("FILE", help="A Python or .wasm file, project, binary, package or package URL.")
]
YesOption = Annotated[bool, Option("--yes", "-y", help="Skip the confirmation prompt.")]
ToOption = Annotated[
    list[str] | None, Option("--to", metavar="NODE", help="A target node, or @TAG. Repeatable.")
]
EverywhereOption = Annotated[
    bool, Option("--everywhere", help="Target all nodes that the agent was deployed to.")
]
WaitOption = Annotated[
    int, Option("--wait", metavar="SECONDS", min=0, help="How long to wait for other nodes.")
]
SettingsOption = Annotated[
    bool, Option("--settings", help="Apply the limits and schedule that the package requests.")
]
TrialOption = Annotated[
    bool, Option("--trial/--no-trial", help="Test-run the agent in its jail, with no permissions.")
]
LabelsOption = Annotated[
    bool | None,
    Option(
        "--labels/--no-labels",
        help=(
            "Require approval before untrusted text influences an action or private data is "
            "sent out. On by default with inference, and when adding another node's package."
        ),
    ),
]

IMPORT_REPORT_S = 10.0  # after this, `reload` reports that a tier 2 agent is still starting


def reload(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    cid: Annotated[
        str | None,
        Option(metavar="CID", help="Approve the file only if it has this CID."),
    ] = None,
    approve: Annotated[bool, Option("--approve", help="Approve the current file.")] = False,
    tier: PythonTierOption = None,
    trial: TrialOption = True,
) -> None:
    """Load an agent's changed code. Running tasks finish on the old code.

    With --approve, --tier moves a Python agent to that tier. It keeps its permissions and data.
    An agent that you have stopped stays stopped.

    Example: akshi-node agents reload reader --approve
    """
    if tier is not None and not approve:
        raise UsageError("--tier changes the code that runs, so it needs --approve")
    if approve:
        from akshi_mesh.commands.agents.reloading import prepare_reload

        cid = prepare_reload(session, agent, tier, has_trial=trial)
    elif cid:
        from identity.cid import respelled

        cid = respelled(cid)
    for spec in session.last_config().agents if cid else ():
        if spec.name == agent and spec.command:
            from akshi_mesh.commands.agents.add import warn_of_outside_files

            warn_of_outside_files(Path(spec.source), spec.command)
        elif spec.name == agent and spec.is_own_python and cid and trial and not approve:
            from akshi_mesh.commands.agents.reloading import refuse_broken_import

            refuse_broken_import(session, spec, cid)
    _load(session, agent, cid, has_trial=trial)


def _load(session: Session, agent: str, cid: str | None, *, has_trial: bool) -> None:
    """Reload an agent's code, first approving the version with content ID `cid` if it is given.

    If the node is stopped, `cid` is required, and that version runs when the node next starts.
    """
    from akshi_mesh.authoring.compiling import noting_compilation
    from akshi_mesh.client import NoNode

    try:
        with noting_compilation():
            info = session.call(operations.reload, agent, cid=cid, trial=has_trial)
    except NoNode:
        if session.home.is_held():  # the node is running but not responding yet
            raise
        session.last_config().agent(agent)  # raises if the agent is not configured
        if cid is None:
            raise
        approved = session.call(operations.approve, agent, cid)
        session.answer(
            approved, text=f"{agent}: {cid} is approved, and will run when the node next starts"
        )
    else:
        for note in info.get("notes", ()):
            output.note(note)
        text = state_text(info)
        specs = session.last_config().agents if info.get("tier") == 2 else ()
        if any(spec.name == agent and spec.uses_runner for spec in specs):
            until_s = time.monotonic() + IMPORT_REPORT_S
            while info["state"] == "starting" and time.monotonic() < until_s:
                time.sleep(0.1)
                info = session.call(operations.show, agent)
            text = ability_text(info)
        session.answer(info, text=f"{agent} {text}")
        if info["why"] in (operations.HELD, operations.HELD_AT_START):
            output.hint(f"akshi-node agents start {agent}")


def add(
    session: Session,
    file: SourceArgument,
    *,
    name: NameOption = None,
    allow: AllowOption = None,
    budget: BudgetOption = None,
    inherit: InheritOption = False,
    tier: TierOption = None,
    command: CommandOption = None,
    a2a_port: PortOption = None,
    trial: TrialOption = True,
    signer: SignerOption = None,
    settings: SettingsOption = False,
    labels: LabelsOption = None,
    instructions: InstructionsOption = None,
    model: ModelOption = None,
    python: PythonOption = False,
    workspace: WorkspaceOption = None,
    indexes: IndexesOption = None,
    resume: ResumeOption = None,
    copy_file: CopyFileOption = None,
    copy_env: CopyEnvOption = None,
    url_env: ReserveUrlOption = None,
    accept_recipe: AcceptRecipeOption = False,
) -> None:
    """Add an agent, and start it if the node is running.

    You are prompted for each capability that the agent uses and --cap does not grant. Without a
    terminal, the answer is no. The project's dependencies are installed next to the agent. With
    --tier 2, a Python agent can use any library. That tier is suggested for a Python project, a
    Node project or a binary. An agent that cannot start is not
    added. `assistant` and `documents` (with --cap filesystem:DIR) are built in. `opencode`,
    `codex` and `qwen` are installed on demand and need --workspace, as does a .toml recipe file for
    another coding agent.

    Example: akshi-node agents add clerk.py --cap journal
    """
    from akshi_mesh.features.agents.rights import read_budget, with_loopback

    session.require_home()
    _check_options(a2a_port, resume, workspace)
    daily = None if budget is None else read_budget(budget)
    rights = with_loopback(allow or ())
    choices = Choices(name or "", rights, tier, a2a_port or 0, trial, daily, inherit)
    is_coding = workspace is not None
    choices = replace(choices, has_labels=labels)
    if instructions is not None or python or (model is not None and not is_coding):
        is_other = signer is not None or command is not None or is_coding
        choices = session.require_assistant().for_assistant(
            "" if is_other else file, choices, instructions, model, has_python=python
        )
    choices = replace(choices, signer=signer, takes_settings=settings, has_indexes=indexes)
    choices = replace(choices, copy_files=copy_file or (), accepts_recipe=accept_recipe)
    choices = replace(choices, env_files=copy_env or (), url_env=_reserved(url_env or ()))
    if workspace is not None:
        from akshi_mesh.commands.agents.coding import missing_packages, write_coding_agent

        _refuse_variables(choices)
        choices = replace(choices, model=model, resumes=resume)
        done = write_coding_agent(session, file, choices, workspace=workspace, command=command)
        missing = " and ".join(missing_packages(file, command))
    else:
        done = _add_other(session, file, choices, command)
        missing = ""
    _print_added(session, done, notes_labels=labels is None, missing=missing)
    assistant = session.assistant
    if assistant and not session.as_json:
        assistant.hint_assistant(session, done.name)


def _check_options(a2a_port: int | None, resume: bool | None, workspace: object) -> None:
    if a2a_port is not None and not 0 < a2a_port < 1 << 16:
        raise UsageError("--a2a-port: expected 1 to 65535")
    if resume is not None and workspace is None:
        raise UsageError(
            "--resume only applies with --workspace; other agents always resume their tasks"
        )


def _refuse_variables(choices: Choices, *, is_package: bool = False) -> None:
    if choices.env_files:
        raise UsageError(
            "--copy-env only applies to a native agent (--tier 2); a coding agent takes --copy-file"
        )
    if choices.url_env and not is_package:
        raise UsageError("--url-env only applies to a native agent (--tier 2) without a workspace")


def _reserved(variables: Sequence[str]) -> tuple[str, ...]:
    from sandbox.rules.postgres_grants import url_variable_error

    for why in filter(None, map(url_variable_error, variables)):
        raise UsageError(f"--url-env: {why}")
    return tuple(dict.fromkeys(variables))


def _add_other(
    session: Session, file: str, choices: Choices, command: str | None
) -> operations.InstalledAgent:
    """Run `agents add` for anything but a coding agent: a package, built-in, file or project."""
    from akshi_mesh.commands.agents import packages

    if choices.has_indexes is not None:
        raise UsageError("--indexes only applies with --workspace")
    if choices.copy_files or choices.accepts_recipe:
        raise UsageError("--copy-file and --accept-recipe only apply with --workspace")
    if choices.signer is None and not packages.is_package(file):
        return _add_source(session, file, choices, command)
    _refuse_variables(choices, is_package=True)
    if command is not None or choices.a2a_port or choices.tier not in (None, 1, 2):
        raise UsageError(
            "a package runs in tier 1 or 2, as it was packed; omit --tier, --command and --a2a-port"
        )
    with packages.uploaded(session, file) as upload:
        return packages.add(session, upload, choices, file=file)


def _print_added(
    session: Session, done: operations.InstalledAgent, *, notes_labels: bool, missing: str = ""
) -> None:
    """Print a new agent's state. `missing` lists system packages that it still needs."""
    from akshi_mesh.commands.agents.allow import offer_to_devices
    from akshi_mesh.commands.agents.grant_notes import note_new_labels, note_repeated_calls

    offer_to_devices(session, done.name)
    if notes_labels and session.call(operations.labels, done.name).is_on:
        note_new_labels(done.name)
    note_repeated_calls(session, done.name)
    if session.home.is_held():
        info = session.call(operations.show, done.name)
        state = f"needs {missing}" if missing and info["state"] == "ready" else state_text(info)
        session.answer(info, text=f"{done.name} {state}")
    else:
        text = f"{done.name}: {done.cid} is approved, and will run when the node next starts"
        session.answer(operations.ApprovedAgent(done.name, done.cid), text=text)
    if missing:
        output.note(f"some tools of {done.name} fail without {missing}")
        output.hint(f"install {missing} with your system's package manager; no restart is needed")


def _add_source(
    session: Session, file: str, choices: Choices, command: str | None
) -> operations.InstalledAgent:
    """Add a built-in agent, a file or a project."""
    from akshi_mesh.authoring.project import is_sdk_agent, needs_process, recognise
    from akshi_mesh.commands.agents.add import write_agent, write_program, write_tier_2_agent
    from akshi_mesh.commands.agents.library_advice import LibraryAdvice
    from akshi_mesh.commands.agents.reloading import refuse_other_tier
    from akshi_mesh.config.load import placed
    from akshi_mesh.features.agents import recipes

    assistant = session.assistant
    if assistant and command is None and assistant.is_builtin(file, choices):
        _refuse_variables(choices)
        return assistant.write_builtin(session, file, choices)
    source = Path(placed(str(Path(file)), base=Path.cwd()))
    is_recipe_file = command is None and recipes.is_file_name(file)
    if is_recipe_file or (file in recipes.names() and not source.exists()):
        hint = f"akshi-node agents add {file} --workspace DIR"
        raise UsageError(f"{file} needs a git repository to work in", hint=hint)
    if not source.exists():
        raise UsageError(f"{source}: no such file")
    name = choices.name or source.stem
    tier = choices.tier
    is_native = command is not None or choices.a2a_port != 0
    uses_runner = tier in (2, 3) and not is_native and is_sdk_agent(source)
    if uses_runner and tier == 3:
        output.note("nothing will call `answer`, because the Python SDK only runs in tiers 1 and 2")
        uses_runner = False
    is_native = is_native or (needs_process(source) if tier is None else tier != 1)
    project = recognise(source, command) if is_native and not uses_runner else None
    for spec in () if project else session.last_config().agents:
        if spec.source == str(source):
            refuse_other_tier(spec, tier)
    directory = str(project.folder if project else source)
    argv = project.command if project else ()
    session.call(
        operations.name_for, directory, name=name, inherit=choices.inherits, once=True, command=argv
    )
    if project:
        return write_program(session, project, replace(choices, name=name))
    with LibraryAdvice(session, source, tier or 1).on_errors():
        if uses_runner:
            return write_tier_2_agent(session, source, replace(choices, name=name))
        _refuse_variables(choices)
        return write_agent(session, source, replace(choices, name=name))


def pack(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    out: Annotated[
        Path | None, Option("--out", metavar="FILE", help="Defaults to AGENT-VERSION.akshi.")
    ] = None,
    version: Annotated[
        str | None,
        Option(metavar="TEXT", help="Defaults to the version in runtime.toml or pyproject.toml."),
    ] = None,
    include: Annotated[
        list[str] | None,
        Option(metavar="PATTERN", help="Also pack data files that match this pattern. Repeatable."),
    ] = None,
    memory: Annotated[
        int | None,
        Option(
            metavar="MIB", help="Request this much memory. The default is 256, or 2048 in tier 2."
        ),
    ] = None,
) -> None:
    """Pack an agent into one signed file.

    The package contains the agent's code and libraries, and lists the permissions that it requests.

    Example: akshi-node agents pack clerk --version 1.0 --out clerk.akshi
    """
    from akshi_mesh.commands.agents import packages

    packages.pack(session, agent, out, version, include or (), memory_mb=memory)


def update(
    session: Session,
    words: Annotated[
        list[str],
        Argument(
            "[AGENT] FILE", help="A package file or URL. AGENT defaults to the package's name."
        ),
    ],
    *,
    allow: AllowOption = None,
    signer: SignerOption = None,
    settings: SettingsOption = False,
    trial: TrialOption = True,
    tier: Annotated[
        int | None, Option(metavar="N", help="Accept a package of another tier.")
    ] = None,
    labels: LabelsOption = None,
    dry_run: Annotated[bool, Option("--dry-run", help="Only show what would change.")] = False,
    yes: YesOption = False,
) -> None:
    """Preview a package's changes and update an agent with it.

    No permission is granted automatically. Running tasks finish on the old code. If the signer has
    changed, confirm the new one with --signer.

    Example: akshi-node agents update clerk.akshi
    """
    from akshi_mesh.commands.agents import packages, versions
    from akshi_mesh.features.agents.rights import with_loopback

    if not words:
        raise UsageError("specify a package file", hint="akshi-node agents update FILE")
    if len(words) > 2:
        raise UsageError("expected one package, optionally preceded by the agent's name")
    agent = words[0] if len(words) == 2 else None
    choices = Choices(
        "",
        with_loopback(allow or ()),
        tier,
        has_trial=trial,
        signer=signer,
        takes_settings=settings,
        has_labels=labels,
    )
    with packages.uploaded(session, words[-1]) as upload:
        changes = session.call(operations.preview, upload, agent=agent, signer=signer)
        versions.show_changes(session, changes)
        if dry_run:
            session.answer(changes, text="")
        else:
            versions.update(session, upload, changes, choices, is_asked=not yes)


def deploy(
    session: Session,
    file: Annotated[str, Argument("FILE", help="A package or its URL.")],
    *,
    to: ToOption = None,
    wait: WaitOption = DEPLOY_WAIT_S,
) -> None:
    """Install or update a packaged agent on other nodes.

    The rollout begins with a few nodes, and stops if the agent does not start there. Each node's
    owner must approve it, or have authorized this node with `deploy allow`. Offline nodes are
    updated when they reconnect.

    Example: akshi-node agents deploy clerk.akshi --to bob --to @gpu
    """
    from akshi_mesh.commands.agents import deployments

    deployments.deploy(session, file, to or (), wait_s=wait)


def rollback(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    to: ToOption = None,
    everywhere: EverywhereOption = False,
    wait: WaitOption = DEPLOY_WAIT_S,
) -> None:
    """Restore an agent's previous code, keeping permissions and data.

    With --to or --everywhere, undo its last deployment on other nodes instead.

    Example: akshi-node agents rollback clerk
    """
    from akshi_mesh.commands.agents import deployments, versions

    if to or everywhere:
        deployments.rollback(session, agent, to or (), wait_s=wait)
    else:
        hint = f"akshi-node agents rollback {agent} --everywhere"
        with deployments.hint_if_deployed(session, agent, hint):
            versions.rollback(session, agent)


def remove(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    purge: Annotated[
        bool,
        Option(
            "--purge",
            help="Also delete its database, memory, history, schedules, journal, secrets,"
            " packages, workspaces, and its MCP servers' logins and data.",
        ),
    ] = False,
    to: ToOption = None,
    everywhere: EverywhereOption = False,
    wait: WaitOption = DEPLOY_WAIT_S,
    yes: YesOption = False,
) -> None:
    """Remove an agent, and list everything that refers to it.

    The agent is removed from runtime.toml and from the running node.

    With --to or --everywhere, remove it from nodes that it was deployed to instead.

    Example: akshi-node agents remove clerk --yes
    """
    from akshi_mesh.commands.agents import deployments
    from akshi_mesh.commands.agents.remove import remove_agent

    if to or everywhere:
        deployments.remove(session, agent, to or (), purges=purge, is_asked=not yes, wait_s=wait)
    else:
        hint = f"akshi-node agents remove {agent} --everywhere"
        with deployments.hint_if_deployed(session, agent, hint):
            remove_agent(session, agent, purges=purge, is_asked=not yes)


ServiceUrlOption = Annotated[
    str | None,
    Option(metavar="URL", help="The server, such as postgresql://ROLE@HOST/DATABASE."),
]
UrlEnvOption = Annotated[
    str | None,
    Option(metavar="VARIABLE", help="The variable in which the agent gets the database's URL."),
]
RetryOption = Annotated[
    bool,
    Option(help="Run an interrupted task again, with its SQL. Suits a read-only role."),
]
CaFileOption = Annotated[
    str | None,
    Option(metavar="FILE", help="Verify the database's certificate with these CA certificates."),
]
RegionOption = Annotated[str | None, Option(metavar="REGION", help="The bucket's region.")]


def allow_more(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    capabilities: Annotated[
        list[str] | None,
        Argument("CAPABILITY", help="Such as inference, http_fetch:HOST or filesystem:DIR."),
    ] = None,
    *,
    budget: BudgetOption = None,
    write: Annotated[
        bool,
        Option(
            help="Let it append to each journal:NAME, or let your tasks write notes in each "
            "filesystem:DIR, which turns labels on."
        ),
    ] = False,
    mount: Annotated[
        bool,
        Option(help="Let tier 2 libraries open each filesystem:DIR, which turns labels on."),
    ] = False,
    labels: LabelsOption = None,
    url: ServiceUrlOption = None,
    url_env: UrlEnvOption = None,
    retry: RetryOption = False,
    ca_file: CaFileOption = None,
    region: RegionOption = None,
) -> None:
    """Grant an agent more capabilities or a budget.

    The change is saved in runtime.toml and applied to the running node.

    For postgres:NAME and s3://BUCKET/PREFIX/, the credential is read from a prompt or from
    standard input, and stored in the vault. The node logs in, so the agent never sees it.

    Example: akshi-node agents allow clerk inference --budget 2.00USD
    """
    from akshi_mesh.commands.agents import allow, services

    texts = capabilities or []
    options = services.ServiceOptions(url, url_env, retry, ca_file, region, write)
    has_other_changes = mount or budget is not None or labels is not None
    if services.names_service(texts, has_other_changes=has_other_changes):
        services.allow_service(session, agent, texts[0], options)
        return
    services.refuse_service_options(options)
    allow.allow_more(session, agent, texts, budget, write=write, mount=mount, labels=labels)


def deny(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    capabilities: Annotated[
        list[str] | None, Argument("CAPABILITY", help="A whole capability, or one of its targets.")
    ] = None,
    *,
    budget: Annotated[bool, Option("--budget", help="Remove the agent's budget.")] = False,
    write: Annotated[
        bool, Option(help="Only make each filesystem:DIR or journal:NAME read-only.")
    ] = False,
    mount: Annotated[bool, Option(help="Only unmount each filesystem:DIR.")] = False,
) -> None:
    """Revoke an agent's capabilities or budget immediately.

    The change also applies to running tasks.

    Example: akshi-node agents deny clerk http_fetch:example.org
    """
    from akshi_mesh.commands.agents import allow, services

    if capabilities and services.names_service(capabilities, has_other_changes=mount or budget):
        services.deny_service(session, agent, capabilities[0], write=write)
        return
    allow.deny(session, agent, capabilities or (), budget=budget, write=write, mount=mount)
