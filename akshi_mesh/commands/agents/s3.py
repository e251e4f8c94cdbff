"""`agents allow AGENT s3://BUCKET/PREFIX/`, and the matching `agents deny`."""

from akshi_mesh.cli import output
from akshi_mesh.cli.secret_input import ask_credential
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.agents.allow import config_path
from akshi_mesh.commands.agents.grant_notes import note_bucket_rules
from akshi_mesh.commands.agents.services import ServiceOptions, note_needed_rules
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.buckets import BucketTerms, grant_for
from akshi_mesh.features.agents.operations import BucketGiven
from sandbox.rules.endpoint import Url


def allow(session: Session, agent: str, text: str, options: ServiceOptions) -> None:
    terms = BucketTerms(text, options.url, options.region, options.write)
    # Report a mistake in the options before the user types a key.
    grant_for(ConfigEdit(config_path(session)).check().agent(agent), terms)
    key = ask_credential("access key ID")
    if ":" not in key:  # `secrets rotate` takes both parts on one line, so accept that too
        key += f":{ask_credential('secret access key')}"
    given = session.call(
        operations.allow_bucket,
        agent,
        text,
        key,
        url=terms.url,
        region=terms.region,
        write=terms.write,
    )
    verb = "read and write" if given.write else "read"
    session.answer(given, text=f"{agent} may {verb} {given.path}, at {given.url}")
    _note_key(given)
    note_bucket_rules(given.agent, given.bucket_rules)
    note_needed_rules(given.agent, given.needed_rules)


def deny(session: Session, agent: str, text: str, *, write: bool) -> None:
    taken = session.call(operations.deny_bucket, agent, text, write=write)
    session.answer(taken, text=f"{agent} may not {'write' if write else 'use'} {text}")


def _note_key(given: BucketGiven) -> None:
    untried = "; writing was not tried" if given.write else ""
    if given.can_list:
        output.note(f"the key works: it can list this prefix{untried}")
    else:
        output.note(
            "the server answered AccessDenied, so the key may not list this prefix; if it cannot "
            "read objects either, check the key and its policy"
        )
    output.note(f"the key is the secret {given.secret}, which {given.agent} cannot read")
    if given.is_revoked:
        output.note(f"{given.secret} is still revoked, so the node will sign nothing")
        output.hint(f"akshi-node secrets restore {given.secret}")
    url = Url.parse(given.url)
    is_local = url.host == "localhost" or (url.address is not None and url.address.is_loopback)
    if url.scheme == "http" and not is_local:
        output.note("this URL has no TLS, so the network can read and repeat the agent's requests")
    output.note("a sender or a deploy rule with plain http_fetch may use this bucket too")
