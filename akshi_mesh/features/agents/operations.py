"""Operations to inspect, control, add, update and remove a node's agents.

This module is their public path. They are declared in the modules of `api/`, by subject.
"""

from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.agents.api import (
    assistant,
    buckets,
    code,
    control,
    databases,
    installing,
    labeling,
    permissions,
    removal,
)
from akshi_mesh.features.agents.api.assistant import (
    AssistantSettings,
    FoundSkill,
    FoundSkills,
    SkillInfo,
    WebAccess,
    add_builtin,
    add_skills,
    askable,
    configure,
    preview_skills,
    remove_skill,
    set_web,
    settings,
    skills,
    web,
)
from akshi_mesh.features.agents.api.buckets import BucketGiven, allow_bucket, deny_bucket
from akshi_mesh.features.agents.api.code import (
    ApprovedAgent,
    PackedAgent,
    approve,
    approved,
    download,
    pack,
    upload,
    was_another,
)
from akshi_mesh.features.agents.api.control import (
    HELD,
    HELD_AT_START,
    AgentBuild,
    AgentCaps,
    LogLine,
    build,
    caps,
    changed,
    develop,
    forget,
    list_,
    load_draft,
    logs,
    reload,
    restart,
    show,
    start,
    stop,
)
from akshi_mesh.features.agents.api.databases import DatabaseGiven, allow_database
from akshi_mesh.features.agents.api.installing import (
    PERSON_APPROVAL_S,
    AgentWishes,
    DoesNotStart,
    InstalledAgent,
    LibrariesNotInstalled,
    MountAdded,
    NativeStart,
    PackagePreview,
    add,
    add_file,
    install_libraries,
    name_for,
    preview,
    rollback,
    set_tier,
    update,
)
from akshi_mesh.features.agents.api.labeling import (
    ASK_LESS_COST,
    ASK_LESS_EFFECT,
    AgentLabels,
    LabelledStore,
    LabelledTask,
    ShownLabel,
    WayStep,
    change_labels,
    clear_labels,
    label_for_secret,
    labels,
    set_labels,
    task_label,
)
from akshi_mesh.features.agents.api.permissions import (
    AskableAgent,
    GrantWarning,
    RightsGiven,
    RightsTaken,
    allow,
    deny,
)
from akshi_mesh.features.agents.api.removal import (
    AgentReference,
    RemovedAgent,
    purge,
    references,
    remove,
)
from akshi_mesh.features.agents.api.timeouts import INSTALL_S, LIBRARIES_S, RELOAD_S

if TYPE_CHECKING:
    pass

__all__ = [
    "ASK_LESS_COST",
    "ASK_LESS_EFFECT",
    "HELD",
    "HELD_AT_START",
    "INSTALL_S",
    "LIBRARIES_S",
    "PERSON_APPROVAL_S",
    "RELOAD_S",
    "AgentBuild",
    "AgentCaps",
    "AgentLabels",
    "AgentReference",
    "AgentWishes",
    "ApprovedAgent",
    "AskableAgent",
    "AssistantSettings",
    "BucketGiven",
    "DatabaseGiven",
    "DoesNotStart",
    "FoundSkill",
    "FoundSkills",
    "GrantWarning",
    "InstalledAgent",
    "LabelledStore",
    "LabelledTask",
    "LibrariesNotInstalled",
    "LogLine",
    "MountAdded",
    "NativeStart",
    "PackagePreview",
    "PackedAgent",
    "RemovedAgent",
    "RightsGiven",
    "RightsTaken",
    "ShownLabel",
    "SkillInfo",
    "WayStep",
    "WebAccess",
    "add",
    "add_builtin",
    "add_file",
    "add_skills",
    "allow",
    "allow_bucket",
    "allow_database",
    "approve",
    "approved",
    "askable",
    "build",
    "caps",
    "change_labels",
    "changed",
    "clear_labels",
    "configure",
    "deny",
    "deny_bucket",
    "develop",
    "download",
    "forget",
    "install_libraries",
    "label_for_secret",
    "labels",
    "list_",
    "load_draft",
    "logs",
    "name_for",
    "operations",
    "pack",
    "preview",
    "preview_skills",
    "purge",
    "references",
    "reload",
    "remove",
    "remove_skill",
    "restart",
    "rollback",
    "set_labels",
    "set_tier",
    "set_web",
    "settings",
    "show",
    "skills",
    "start",
    "stop",
    "task_label",
    "update",
    "upload",
    "was_another",
    "web",
]

operations = Operations("agents")
operations.include(control.operations)
operations.include(code.operations)
operations.include(assistant.operations)
operations.include(installing.operations)
operations.include(permissions.operations)
operations.include(databases.operations)
operations.include(buckets.operations)
operations.include(labeling.operations)
operations.include(removal.operations)
