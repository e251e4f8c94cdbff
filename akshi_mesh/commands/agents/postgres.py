"""`agents allow AGENT postgres:NAME`, and the matching `agents deny`."""

import shlex
from dataclasses import replace
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.secret_input import ask_credential, note_if_short
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.allow import config_path
from akshi_mesh.commands.agents.services import ServiceOptions, note_needed_rules
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.load import placed
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.databases import DatabaseTerms, write_grant
from akshi_mesh.features.agents.operations import DatabaseGiven
from identity.permissions import POSTGRES, CapRight
from sandbox.postgres.address import DatabaseAddress
from sandbox.runtimes.native.loopback.postgres.urls import url_of


def allow(session: Session, agent: str, text: str, options: ServiceOptions) -> None:
    terms = _terms(text, options)
    # Report a mistake in the options before the user types a password.
    grant = write_grant(ConfigEdit(config_path(session)), agent, terms)
    password = ask_credential(f"password of {grant.address.user}")
    given = session.call(
        operations.allow_database,
        agent,
        terms.name,
        password,
        url=terms.url,
        url_env=terms.url_env,
        retry=terms.retry,
        ca_file=terms.ca_file,
    )
    session.answer(given, text=f"{agent} may use {text}, at {given.url}")
    _note_login(given)
    note_if_short(given.secret, password)
    _note_tasks(given)
    _note_labels(given)


def deny(session: Session, agent: str, text: str, *, write: bool) -> None:
    if write:
        raise UsageError(
            "the node cannot make a database read-only; revoke the role's privileges in "
            "PostgreSQL, or omit --write"
        )
    taken = session.call(operations.deny, agent, (f"{POSTGRES}:{_name_in(text)}",))
    session.answer(taken, text=f"{agent} may not use {text}")


def _name_in(text: str) -> str:
    if "://" in text:  # it may have a password, so do not quote it
        raise UsageError("name the database as postgres:NAME, and pass its address with --url")
    return CapRight.parse(text).scope or ""


def _terms(text: str, options: ServiceOptions) -> DatabaseTerms:
    """Return the options, with a CA file's path made absolute, because the node runs elsewhere."""
    name = _name_in(text)
    url = options.url
    ca_file = options.ca_file and _existing(options.ca_file)
    if url and (address := DatabaseAddress.parse(url)).ca_file:
        url = str(replace(address, ca_file=ca_file or _existing(address.ca_file)))
    return DatabaseTerms(name, url, options.url_env, options.retry, ca_file)


def _existing(ca_file: str) -> str:
    path = placed(ca_file, base=Path.cwd())
    if not Path(path).is_file():
        raise UsageError(f"could not read the CA file {path}: no such file")
    return path


def _note_login(given: DatabaseGiven) -> None:
    output.note(f"the login works: {given.rights}")
    output.note(f"the password is the secret {given.secret}, which {given.agent} cannot read")
    if not given.checks_password:
        output.note(
            "the server did not ask for the password, so others on this machine may be able to "
            "log in too; see its pg_hba.conf"
        )
    if given.is_revoked:
        output.note(f"{given.secret} is still revoked, so the node will not log in")
        output.hint(f"akshi-node secrets restore {given.secret}")


def _note_tasks(given: DatabaseGiven) -> None:
    if given.url_env:
        output.note(f"{given.agent} gets its URL, without a password, in ${given.url_env}")
    else:
        url = url_of(given.name)
        output.note(f"{given.agent} connects to {url}; to put that in a variable, add --url-env")
    if not given.retry:
        output.note(
            "a task that is interrupted after it has used the database fails, unless that SQL was "
            "in an akshi.step that had finished"
        )
    elif given.is_read_only:
        output.note("an interrupted task runs again, with its queries")
    else:
        output.note("this role may not be read-only, so with --retry a task may write twice")
    output.note(f"each other sender needs --cap {POSTGRES}:{given.name}, even your own devices")


def _note_labels(given: DatabaseGiven) -> None:
    if given.turned_labels_on:
        output.note(f"labels are now on, because {given.agent} runs another node's code")
    if given.rule:
        output.note(
            f"the label rule {shlex.quote(given.rule)} lets untrusted text, such as a row, "
            "influence its statements without approval"
        )
    note_needed_rules(given.agent, given.needed_rules)
