"""Construct the journal service of a running node, and connect its parts to the node."""

from functools import partial
from typing import TYPE_CHECKING

from akshi_mesh.config.model import Config
from akshi_mesh.features.journal.config import EmbeddingsConfig, QuotaConfig
from akshi_mesh.features.journal.embeddings import OnnxEmbedder, embedder_of
from akshi_mesh.features.journal.limits import quota_warnings
from akshi_mesh.features.journal.read_only import ReadOnlyJournals
from akshi_mesh.features.journal.record_use import has_limit, in_effect
from akshi_mesh.features.journal.redaction import CurrentRedaction
from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.features.journal.service import JournalService
from akshi_mesh.features.journal.settings import write_settings
from akshi_mesh.features.journal.sharing import JournalSharing
from akshi_mesh.features.journal.unshared import UnsharedJournals
from akshi_mesh.features.journal.unshown import removal_notices, running_notices
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import config_file
from akshi_mesh.process.machine_clock import now, settled_ms
from sync.journal.view import JournalView
from sync.search import SearchIndex
from sync.tag_index import TagIndex

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.features.journal.delivery import JournalDelivery
    from akshi_mesh.features.journal.gaps import JournalGaps
    from akshi_mesh.features.journal.keepers import KeeperPolicy, Keepers
    from akshi_mesh.features.journal.retention import JournalTrimmer


def build(node: NodeContext, policy: KeeperPolicy) -> JournalService:
    from akshi_mesh.features.journal.decisions import DifferenceDecisions
    from akshi_mesh.features.journal.purging import JournalPurger
    from akshi_mesh.features.journal.retention import JournalTrimmer  # loads the engines

    def use(config: Config) -> None:
        service.journals = config.journals
        search.configure(config.journals)

    embedder = embedder_of(node.config.section(EmbeddingsConfig).model_path)
    cache = node.home.cache_path
    search = JournalSearch(node.database, SearchIndex.at(cache, embedder), TagIndex(cache))
    search.redaction = CurrentRedaction(node.strong_secrets, node.key.seed)
    purger = JournalPurger(node.database, node.erasure, search, node.hooks.on_journal_removed)
    node.erasure.steps.append(purger.purge_indexes)
    node.mesh.journals.erasures.on_erased.fill(lambda journal, _: purger.note_erasure(journal))
    trimmer = JournalTrimmer(
        node.mesh,
        JournalView(node.database),
        journals=lambda: in_effect(node.database, service.journals),
        settled_ms=settled_ms,
        is_shared=lambda journal: service.is_shared(journal),  # defined below
        is_read_only=lambda journal: service.is_read_only(journal),
        on_expiry=purger.note_expiry,
        on_drop=node.hooks.on_journal_removed,
    )
    node.mesh.journals.sharing.is_trimmed.fill(
        lambda journal: has_limit(node.database, service.journals, journal)
    )
    gaps = _build_gaps(node, trimmer)
    keepers = _build_keepers(node, policy)
    service: JournalService = JournalService(
        node.database,
        search,
        node.config.journals,
        network=node.network,
        clock=now,
        name_of=partial(_author_name, node),
        trusted=lambda: node.trust.store,
        keepers=keepers,
        mesh=node.mesh,
        trust=node.trust,
        trimmer=trimmer,
        gaps=gaps,
        encoder=embedder if isinstance(embedder, OnnxEmbedder) else None,
        quota_mb=node.config.section(QuotaConfig).journal_mb,
        started_s=now().mono_s,
        owner_redaction=CurrentRedaction(node.all_secrets, node.key.seed, with_parts=True),
    )
    service.decisions = DifferenceDecisions(
        node.mesh, node.trust, node.audit, gaps, files=lambda: node.files
    )
    _build_eraser(node, service, keepers)
    service.build_delivery = partial(_build_delivery, node, policy)
    _build_followers(node, service)
    _build_sharing(node, service, keepers)
    _build_suspensions(node, service)
    node.warnings.append(lambda: quota_warnings(node.database, service.quota_mb, node.name_of))
    node.runs += search.run, trimmer.run, purger.run
    node.follow(use)
    return service


def _author_name(node: NodeContext, public_key: bytes) -> str:
    """Return the display name of the node or local agent that has `public_key`."""
    for name, key in node.agent_keys.items():
        if key.public_key == public_key:
            return f"self/{name}"
    return "self" if public_key == node.me else node.trust.store.name_of(public_key)


def _build_gaps(node: NodeContext, trimmer: JournalTrimmer) -> JournalGaps:
    from akshi_mesh.features.journal.gaps import JournalGaps

    gaps = JournalGaps(
        node.database, node.mesh.journals, trimmer, trust=node.trust, journals=trimmer.journals
    )
    node.warnings.append(gaps.status_lines)
    return gaps


def _build_eraser(node: NodeContext, service: JournalService, keepers: Keepers) -> None:
    from akshi_mesh.features.journal.erasing import JournalEraser
    from akshi_mesh.features.journal.hidden_copies import ErasureAnnouncer
    from akshi_mesh.features.journal.tree_names import name_in_trees

    path = node.home.database_path
    check = ReadOnlyJournals(node.mesh, node.trust).check_erasure
    service.eraser = JournalEraser(node.mesh, node.trust, path, service.ask, keepers, check)
    announcer = ErasureAnnouncer(
        lambda who, sentence: node.notify.announce_problem(who, sentence),  # it is built later
        lambda key: name_in_trees(node.database, node.name_of(key), key),
        node.trust.now_ms,
    )
    node.mesh.journals.trees.on_branch_erased.fill(announcer.note)


def _build_delivery(node: NodeContext, policy: KeeperPolicy) -> JournalDelivery:
    from akshi_mesh.features.journal.delivery import JournalDelivery

    return JournalDelivery(node.mesh, node.trust, node.links, policy.tags, node.files)


def _build_followers(node: NodeContext, service: JournalService) -> None:
    from akshi_mesh.features.journal.following import JournalFollowers  # loads the transport

    service.read_notices = lambda journal: [
        *removal_notices(node.database, node.trust.store, journal),
        *running_notices(node.mesh.journals, journal, node.name_of),
    ]
    service.followers = JournalFollowers(
        service.reader,
        service.fetch_from_keepers,
        node.router.wait_changed,
        node.flusher.wait,
        service.read_notices,
    )
    node.mesh.journals.store.arrivals.on_arrival.fill(node.router.changed)
    node.mesh.journals.tallies.on_change.fill(node.router.changed)


def _build_sharing(node: NodeContext, service: JournalService, keepers: Keepers) -> None:
    from akshi_mesh.features.journal.device_shares import DeviceShares  # loads the engines
    from akshi_mesh.features.journal.positions import TreePositions

    reload = partial(node.call, node_operations.reload)
    # The invite service is built later.
    service.positions = TreePositions(node.mesh, node.trust, lambda key: node.invite.side_of(key))
    node.warnings.append(service.positions.warnings)
    service.read_only = ReadOnlyJournals(node.mesh, node.trust)
    service.device_name = lambda key: node.devices.name_in_group(key)
    service.sharing = JournalSharing(
        database=node.database,
        mesh=node.mesh,
        trust=node.trust,
        keepers=keepers,
        read_only=service.read_only,
        positions=service.positions,
        is_metered=lambda: node.config.mesh.metered,
        scopes=service.scopes,
        shares=service.shares,
        has_agent=lambda name: any(
            name in (spec.name, *spec.journals_writable) for spec in node.agents.values()
        ),
        write_settings=partial(write_settings, config_file(node.config, node.home), reload),
    )
    shares = DeviceShares(node.trust, node.mesh.journals, service.sharing.may_join)
    node.mesh.journals.device_journals.fill(shares.announced_to)
    node.mesh.journals.on_device_offer.fill(shares.changed.notify)
    node.trust.listen(lambda _before, _after: shares.changed.notify())
    node.runs.append(shares.run)
    _build_unshared(node, service, keepers.policy)


def _build_suspensions(node: NodeContext, service: JournalService) -> None:
    from akshi_mesh.features.journal.suspensions import Suspensions

    def start() -> None:
        suspensions.update()  # before any peer connects

    suspensions = service.suspensions = Suspensions(
        node.mesh.journals,
        node.trust,
        lambda who, text: node.notify.announce_problem(who, text),
        lambda key: node.devices.name_in_group(key) is not None,
    )
    node.mesh.journals.trees.on_cuts_changed.fill(suspensions.changed.notify)
    node.trust.listen(lambda _before, _after: suspensions.changed.notify())
    node.starts.append(start)
    node.runs.append(suspensions.run)
    node.warnings.append(suspensions.warnings)


def _build_unshared(node: NodeContext, service: JournalService, policy: KeeperPolicy) -> None:
    engine = node.mesh.journals

    def shared() -> set[str]:
        configured = (name for name, scope in service.scopes().items() if scope == "mesh")
        return {*configured, *service.shares(), *policy.journals()}

    unshared = service.unshared = UnsharedJournals(
        node.database,
        shared=shared,
        offered=lambda: {name for _, names in engine.peers.announced().values() for name in names},
        is_declared=lambda name: name in service.scopes() or service.sharing.has_agent(name),
    )
    service.is_granted = lambda name: any(
        name in spec.journals_allowed or spec.owns_journal(name) for spec in node.agents.values()
    )
    node.warnings.append(unshared.status_lines)
    node.trust.listen(lambda _before, _after: unshared.forget_decided())
    node.follow(lambda _config: unshared.forget_decided(), after_agents=True)


def _build_keepers(node: NodeContext, policy: KeeperPolicy) -> Keepers:
    from akshi_mesh.features.journal.keepers import Keepers

    keepers = Keepers(
        policy,
        mesh=node.mesh,
        links=node.links,
        database=node.database,
        trust=node.trust,
        members_with=lambda tag: node.fleet.members_with(tag),
        require_registrar=lambda who: node.fleet.require_registrar(who),
    )
    node.trust.listen(lambda _before, _after: keepers.trust_changed())
    node.router.growth_observers.append(keepers.grew)
    node.warnings.append(keepers.warnings)
    node.runs.append(keepers.run)
    return keepers
