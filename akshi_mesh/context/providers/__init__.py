"""Typed protocols, which let code call a feature that it is not allowed to import.

    node.devices = service          # in the feature's `build`, where mypy checks the service
    node.devices.role_of(peer)      # anywhere else, later

An attribute does not exist until its feature is built. To pass on a method of a feature that is
built later, a `build` function wraps the call in a lambda.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from akshi_mesh.context.posts import Posts
    from akshi_mesh.context.providers import agents, mesh, owner


class Providers:
    """The services that the features of a running node offer each other, in build order."""

    receipts: mesh.ReceiptsProvider
    vault: agents.SecretsProvider
    revocations: mesh.RevocationsProvider
    journal: mesh.JournalProvider
    approvals: owner.ApprovalsProvider
    permissions: mesh.PermissionsProvider
    programs: agents.ProgramsProvider
    agent_host: agents.AgentsProvider
    labels: agents.LabelsProvider
    mail: mesh.MailProvider
    spend: agents.SpendProvider
    models: agents.ModelsProvider
    inference: agents.InferenceProvider
    deploy: mesh.DeployProvider
    schedule: agents.ScheduleProvider
    workspace: agents.WorkspaceProvider
    documents: agents.DocumentsProvider
    notify: owner.NotifyProvider
    invite: mesh.InviteProvider
    devices: owner.DevicesProvider
    backups: owner.BackupsProvider
    fleet: mesh.MemberFinder
    discovery: mesh.DiscoveryProvider
    directory: mesh.DirectoryProvider
    files: mesh.FilesProvider
    pool: mesh.PoolProvider
    clients: owner.ClientsProvider
    dashboard: owner.DashboardProvider
    posts: Posts
    owner_reach: owner.ReachProvider
    task: agents.TaskProvider
