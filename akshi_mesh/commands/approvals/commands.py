"""The `approvals` commands, which list and answer agents' approval requests."""

import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final, Literal, TextIO

import click

from akshi_mesh.api.code_review import CodeReview
from akshi_mesh.cli import output
from akshi_mesh.cli.code_review import print_file, print_review
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.cli.shortened import note_shortened, same_command
from akshi_mesh.commands.approvals.lines import (
    brief,
    choice_prompt,
    chosen,
    page,
    prompt_lines,
    request_lines,
    rule_lines,
)
from akshi_mesh.errors import OperatorError, Refused, UsageError
from akshi_mesh.features.approvals import operations
from akshi_mesh.features.approvals.operations import AlwaysRule, ApprovalInfo, Decision
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.presentation import diagnostics, human
from akshi_mesh.presentation.escape import columns

# Hints are never truncated, and a peer chooses the permissions in this one.
HINT_CHARS_MAX: Final = 400

Ids = Annotated[
    list[str] | None,
    Argument("ID", help="The request id, or apr- followed by at least its first 4 digits."),
]
AgentOption = Annotated[
    str | None, Option("--agent", metavar="AGENT", help="Only include requests from this agent.")
]
CapabilityOption = Annotated[
    str | None,
    Option("--capability", metavar="NAME", help="Only include requests for this capability."),
]
AllOption = Annotated[bool, Option("--all", help="Select all pending requests, except decisions.")]
YesOption = Annotated[bool, Option("--yes", help="Do not ask for confirmation.")]
NoteOption = Annotated[str | None, Option("--note", metavar="TEXT", help="Message to the agent.")]


def register(app: click.Group) -> None:
    command(app, "list")(list_approvals)
    command(app, "show")(show)
    command(app, "prompt")(prompt)
    command(app, "approve")(approve)
    command(app, "always")(always)
    command(app, "remove-rule")(remove_rule)
    command(app, "deny")(deny)
    command(app, "watch")(watch)


def list_approvals(
    session: Session,
    *,
    agent: AgentOption = None,
    capability: CapabilityOption = None,
    everything: Annotated[
        bool, Option("--all", help="Also show answered and expired requests.")
    ] = False,
    skip: Annotated[
        int | None,
        Option(min=1, max=1 << 31, help="Only show closed requests, without this many newer ones."),
    ] = None,
) -> None:
    """List pending approval requests, including other nodes'.

    Example: akshi-node approvals list
    """
    state: Literal["all", "pending"] = "all" if everything or skip else "pending"
    paging = {"skip": skip} if skip else {}
    infos = session.call(
        operations.list_, state=state, agent=agent, capability=capability, **paging
    )
    if not session.as_json:
        _note_unbound_rules(session, agent)
    if session.as_json or not infos:
        session.rows(infos, tuple, empty="no pending approval requests")
    else:
        width = columns()
        for info in infos:
            _print(brief(info, width))
    following = (skip or 0) + operations.CLOSED_MAX
    if state == "all" and session.call(operations.list_, state=state, skip=following):
        rest = same_command(skip=following)
        note_shortened(len(infos), "request", rest, is_certain=not (agent or capability))


def _note_unbound_rules(session: Session, agent: str | None) -> None:
    """Warn about "always allow" rules whose values are not tied to specific tool arguments.

    If a tool has several such rules, their values are accepted in any argument and in any
    combination, which may be more than the user intended.
    """
    from sandbox.rules.tool_lines import unbound_warnings

    with suppress(UsageError):  # an invalid configuration must not hide pending requests
        for spec in session.last_config().agents:
            if spec.labels is not None and agent in (None, spec.name):
                for warning in unbound_warnings(spec.labels.allow):
                    output.note(f"agent {spec.name}: {warning}")
                    output.hint(f"to review them: akshi-node agents labels {spec.name}")


def show(
    session: Session,
    id: Annotated[str, Argument("ID")],
    *,
    file: Annotated[
        str | None,
        Option(metavar="FILE", help="Show one packaged file in full, or choose one for --output."),
    ] = None,
    destination: Annotated[
        Path | None,
        Option("--output", metavar="PATH", help="Save the file of that number that a call sends."),
    ] = None,
) -> None:
    """Show an approval request, by its id or its start.

    For a deployment, also show how its code differs from the running version.

    Example: akshi-node approvals show apr-3f0c
    """
    from akshi_mesh.features.deploy.operations import review

    info = session.call(operations.show, id)
    if destination is not None or (file is not None and info.get("files")):
        _save_file(session, info, file or "1", destination)
        return
    if file is not None:
        print_file(
            lambda at: session.call(review, id, file=file, offset=at), as_json=session.as_json
        )
        return
    code = None
    try:
        code = session.call(review, id) if operations.has_code(info) else None
    except OperatorError as failure:
        output.note(f"could not show the code: {failure}")
    if session.as_json:
        output.print_json({**info, "code": code} if code else info)
    else:
        _print_approval(info, code)


def _save_file(session: Session, info: ApprovalInfo, number: str, destination: Path | None) -> None:
    from identity.files import replacing

    files = {str(place): file for place, file in enumerate(info.get("files", ()), 1)}
    request_id = _qualified_id(info)
    if number not in files:
        why = f"{info['id']} has no file number {number}"
        raise UsageError(why, hint=f"akshi-node approvals show {request_id}")
    if destination is None or destination.is_dir():
        raise UsageError("to save the file, add --output with the path of a new file")

    def read(offset: int) -> bytes:
        return session.call(operations.read_file, request_id, int(number), offset=offset)

    try:
        with replacing(destination, must_be_new=True) as out:
            while piece := read(out.tell()):
                out.write(piece)
    except OSError as failure:
        raise UsageError(f"could not write {destination}: {failure.strerror}") from failure
    saved = {**files[number], "file": str(destination)}
    session.answer(saved, text=f"saved {destination} ({human.size(files[number]['size_bytes'])})")


def _print_approval(info: ApprovalInfo, code: CodeReview | None = None) -> None:
    _print(page(info, columns()))
    if code:
        print_review(code)
        output.hint(f"to read a whole file: akshi-node approvals show {info['id']} --file PATH")
    if info["state"] == "pending":
        output.hint(f"akshi-node approvals approve {_qualified_id(info)}")
        if operations.is_private_fact(info):
            output.note(f"this fact would be private. {operations.FACT_KINDS}")
            command = f"akshi-node approvals approve {_qualified_id(info)} --not-private"
            output.hint(f"if any website may see it: {command}")
        elif operations.is_fact(info):
            output.note(f"this fact would be ordinary. {operations.FACT_KINDS}")
            command = f"akshi-node approvals approve {_qualified_id(info)} --private"
            output.hint(f"to remember it privately: {command}")
        if line := _deploy_allow_command(info):
            output.hint(f"to allow such packages from now on: {line}")


def prompt(
    session: Session,
    id: Annotated[str, Argument("ID", help="The request id, or its first digits, as for show.")],
) -> None:
    """Show all of a prompt that is too long for its approval request.

    The text is checked against the hash that your answer covers.

    Example: akshi-node approvals prompt apr-3f0c
    """
    from akshi_mesh.features.approvals.long_prompts import PromptSummary

    info = session.call(operations.show, id)
    summary = PromptSummary.of(info["request"])
    if summary is None:
        raise UsageError(
            f"{info['id']} has no long prompt; the request shows everything",
            hint=f"akshi-node approvals show {_qualified_id(info)}",
        )
    data = bytearray()
    while piece := session.call(operations.read_prompt, _qualified_id(info), offset=len(data)):
        data += piece
    text = summary.verified(bytes(data))
    if session.as_json:
        output.print_json({"id": info["id"], "sha256": summary.sha256, "prompt": text})
    else:
        _print(prompt_lines(text, columns()))
        output.note(f"these {len(data):,} bytes match the hash in the request")


def _deploy_allow_command(info: ApprovalInfo) -> str:
    """Return the `deploy allow` command that a deployment's approval request suggests, or ""."""
    if (info["capability"], info["name"]) != ("deploy", "self"):  # otherwise the text is untrusted
        return ""
    line = info["request"].rpartition("\n")[2].partition(": ")[2]
    is_command = line.split()[:3] == ["akshi-node", "deploy", "allow"]
    return line if is_command and len(line) <= HINT_CHARS_MAX else ""


def _qualified_id(info: ApprovalInfo) -> str:
    """Return an approval request's ID, prefixed with `NODE/` if it comes from another node.

    The prefix is needed because a peer could reuse the ID of a local request.
    """
    return info["id"] if info["name"] == "self" else f"{info['node']}/{info['id']}"


def approve(
    session: Session,
    ids: Ids = None,
    *,
    agent: AgentOption = None,
    capability: CapabilityOption = None,
    everything: AllOption = False,
    note: NoteOption = None,
    not_private: Annotated[
        bool, Option(help="Store a fact as not private, so that it may reach any website.")
    ] = False,
    yes: YesOption = False,
    private: Annotated[bool, Option(help="Store a fact as private.")] = False,
) -> None:
    """Approve requests by id, agent or capability.

    Example: akshi-node approvals approve apr-3f0c
    """
    questions = _selected(session, ids, agent, capability, everything=everything)
    if private and not_private:
        raise UsageError("--private and --not-private cannot be combined")
    if private or not_private:
        flag = "--private" if private else "--not-private"
        functions = {info["function"] for info in questions}
        if operations.REMEMBER_PRIVATELY in functions and not_private:
            why = "the assistant was asked to remember this fact privately"
            raise UsageError(why, hint="approve it, and then run: akshi-node memory review")
        if note or not ids or functions - {operations.REMEMBER, operations.REMEMBER_PRIVATELY}:
            raise UsageError(f"{flag} needs the id of a request to store a fact, and no --note")
        if operations.REMEMBER in functions:
            note = operations.PRIVATE if private else operations.NOT_PRIVATE
    if ids or yes:
        questions = _warn_of_repeats(questions, skips=not ids)
    _answer(session, questions, "approve", note, ask=not (ids or yes))


def _warn_of_repeats(questions: list[ApprovalInfo], *, skips: bool) -> list[ApprovalInfo]:
    """Name the requests that may repeat an action. Return those to approve without a prompt."""
    from akshi_mesh.features.approvals.reasons import MAY_REPEAT

    repeats = [_qualified_id(info) for info in questions if info["why"] == MAY_REPEAT]
    if not (skips and repeats):
        for request_id in repeats:
            output.note(f"{request_id}: {MAY_REPEAT}")
        return questions
    output.note(f"skipped {human.plural(len(repeats), 'request')}: {MAY_REPEAT}")
    output.hint(f"check each, and approve it by its id: akshi-node approvals show {repeats[0]}")
    return [info for info in questions if info["why"] != MAY_REPEAT]


def always(
    session: Session,
    id: Annotated[str, Argument("ID", help="The request id.")],
    *,
    choice: Annotated[
        Literal["destination", "folder", "tool"] | None,
        Option(
            "--choice",
            help="How broad the rule is, for requests caused by labels. Prompts by default.",
        ),
    ] = None,
    release: Annotated[
        bool, Option("--release", help="Also approve the waiting requests that the rule covers.")
    ] = False,
    yes: YesOption = False,
) -> None:
    """Approve a request, and add a rule that allows similar calls.

    Calls that match the rule no longer need approval.

    By default, the rule is as narrow as possible: one tool on one server, one HTTP method on one
    host, or one payee. For requests caused by labels, you can choose a broader rule.

    Example: akshi-node approvals always apr-3f0c
    """
    question = session.call(operations.show, id)
    if release and question["name"] != "self":
        why = f"--release works only on the node that made the request, {question['name']}"
        raise UsageError(why, hint=same_command(release=None))
    is_interactive = not yes and sys.stdin.isatty()
    rules = _rules(session, id, choice, is_by_script=yes)
    _print(request_lines(question, columns()), file=sys.stderr)
    _print(rule_lines(rules, columns()), file=sys.stderr)
    if is_interactive:
        print(choice_prompt(rules), end="", file=sys.stderr, flush=True)
    rule = chosen(rules, sys.stdin.readline()) if is_interactive else rules[0] if yes else None
    if rule is None:
        raise Refused(
            "no rule was written and the request was not answered; without a terminal, add --yes"
        )
    name = f"{question['node']}/{question['id']}"
    subject = bytes.fromhex(question["hash"])
    session.call(operations.always, name, hash=subject, after=rule.after)
    if question["name"] != "self":
        session.answer(
            rule, text=f"{question['id']} on its way; {question['name']} will write the rule"
        )
        return
    session.call(node_operations.reload)
    session.answer(rule, text=f"{question['id']} approved, and the rule is written")
    if release:
        count = len(session.call(operations.release, rule.agent, rule.scope.split("\n")))
        output.note(f"also approved {human.plural(count, 'waiting request')} that the rule covers")


def remove_rule(
    session: Session,
    agent: Annotated[str, Argument("AGENT", help="The agent's name.")],
    rule: Annotated[str, Argument("RULE", help="The rule, exactly as in runtime.toml.")],
) -> None:
    """Remove a rule that `approvals always` added.

    Example: akshi-node approvals remove-rule clerk 'GET https://example.org'
    """
    delete_rule(session, agent, rule)
    session.answer({"agent": agent, "removed": rule}, text=f"removed the rule from {agent}")


def delete_rule(session: Session, agent: str, rule: str) -> None:
    from akshi_mesh.features.approvals import saved_rules
    from akshi_mesh.process.config_change import config_file, reloading

    saved_rules.remove_rule(config_file(session.last_config(), session.home), agent, rule)
    if session.home.is_held():
        with reloading():
            session.call(node_operations.reload)


def _rules(
    session: Session, id: str, choice: str | None, *, is_by_script: bool
) -> list[AlwaysRule]:
    """Return the "always allow" rules to offer for the approval request `id`.

    With --yes (`is_by_script`) and no --choice, only the default rule is returned.
    """
    if is_by_script and choice is None:
        return [session.call(operations.rule, id)]
    offered = session.call(operations.choices, id)
    if found := [rule for rule in offered if choice in (None, rule.kind or "destination")]:
        return found
    kinds = ", ".join(rule.kind or "destination" for rule in offered)
    raise UsageError(f"choice {choice!r} is not available for this request; choose from: {kinds}")


def deny(
    session: Session,
    ids: Ids = None,
    *,
    agent: AgentOption = None,
    capability: CapabilityOption = None,
    everything: AllOption = False,
    note: NoteOption = None,
    yes: YesOption = False,
) -> None:
    """Deny requests by id, agent or capability.

    Example: akshi-node approvals deny apr-3f0c --note "not now"
    """
    questions = _selected(session, ids, agent, capability, everything=everything)
    _answer(session, questions, "deny", note, ask=not (ids or yes))


def watch(session: Session) -> None:
    """Print pending approval requests, and follow changes.

    Example: akshi-node approvals watch
    """
    for change in session.call(operations.watch):
        info = change.question
        if session.as_json:
            output.print_json(info)
            continue
        _print(brief(info, columns()))
        if info["state"] == "pending" and info["answer"] is None:
            output.hint(f"akshi-node approvals show {info['id']}")


def _print(lines: Iterable[str], *, file: TextIO | None = None) -> None:
    for line in lines:
        print(line, file=file, flush=True)


def _selected(
    session: Session,
    ids: list[str] | None,
    agent: str | None,
    capability: str | None,
    *,
    everything: bool,
) -> list[ApprovalInfo]:
    by_filter = agent is not None or capability is not None or everything
    if bool(ids) == by_filter:
        raise UsageError(
            "select approval requests either by id, or with --agent, --capability or --all",
            hint="akshi-node approvals list",
        )
    if ids:
        return [session.call(operations.show, id) for id in ids]
    waiting = session.call(operations.list_, agent=agent, capability=capability)
    unanswered = [info for info in waiting if info["answer"] is None]
    selected = [info for info in unanswered if capability or not operations.is_decision(info)]
    if skipped := len(unanswered) - len(selected):
        output.note(f"skipped {human.plural(skipped, 'decision')}")
        output.hint(f"to answer decisions in bulk, add: --capability {operations.DECISIONS}")
    return selected


def _answer(
    session: Session,
    questions: list[ApprovalInfo],
    decision: Decision,
    note: str | None,
    *,
    ask: bool,
) -> None:
    if not questions:
        output.note("no matching approval request is pending")
        return
    if ask:
        _confirm(questions, decision)
    answered = session.call(
        operations.answer,
        [f"{question['node']}/{question['id']}" for question in questions],
        hashes=[bytes.fromhex(question["hash"]) for question in questions],
        decision=decision,
        note=note,
    )
    failed = [result for result in answered if not result["ok"]]
    for result, question in zip(answered, questions, strict=True):
        if session.as_json:
            output.print_json(result)
        elif result["ok"]:
            output.print_lines(f"{question['id']} {result['state']}")
        else:
            diagnostics.error(result["why"])
    done = human.plural(len(answered) - len(failed), "answer")
    if failed:
        raise Refused(f"{done} given, {len(failed)} did not count because of the errors above")
    if len(answered) > 1:
        output.note(f"{done} given")


def _confirm(questions: list[ApprovalInfo], decision: Decision) -> None:
    """Show the requests and prompt the user to confirm the decision.

    Raises:
        Refused: The user did not confirm, or there is no terminal.
    """
    is_interactive = sys.stdin.isatty()
    show = request_lines if is_interactive and decision == "approve" else brief
    for question in questions:  # the user must see a request in full before approving it
        _print(show(question, columns()), file=sys.stderr)
    count = human.plural(len(questions), "request")
    if not is_interactive:
        ids = " ".join(map(_qualified_id, questions))
        raise Refused(
            f"{count} not answered: without a terminal, add --yes",
            hint=f"akshi-node approvals approve {ids}"
            if decision == "approve"
            else f"akshi-node approvals deny {ids}",
        )
    print(f"{decision} {count}? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise Refused("cancelled; nothing was answered, so the approval requests are unchanged")
