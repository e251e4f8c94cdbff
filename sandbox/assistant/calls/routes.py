"""The reserved URLs of a node that has the assistant. The gate gets them from `Ports.routes`."""

from typing import Final

from sandbox.assistant.calls import (
    date,
    delegation,
    grants,
    history,
    memory,
    notes,
    offers,
    recall,
    schedule_changes,
    schedules,
    skills,
)
from sandbox.capabilities import FUNCTIONS
from sandbox.capabilities.base import HostCall
from sandbox.capabilities.reserved_urls import ASSISTANT, CORE_ROUTES, Routes

_BY_URL: Final[dict[bytes, type[HostCall]]] = CORE_ROUTES.functions | {
    ASSISTANT + b"date": date.ReadDate,
    ASSISTANT + b"message-times": date.ReadMessageTimes,
    ASSISTANT + b"grants": grants.ReadGrants,
    ASSISTANT + b"skill": skills.ReadSkill,
    ASSISTANT + b"delegated-conversation": delegation.LocateConversation,
    ASSISTANT + b"load-tool-history": history.LoadToolHistory,
    ASSISTANT + b"save-tool-history": history.SaveToolHistory,
    ASSISTANT + b"load-conversation": history.LoadConversation,
    ASSISTANT + b"hold-earlier-file": history.HoldEarlierFile,
    ASSISTANT + b"save-notes": history.SaveNotes,
    ASSISTANT + b"record-step": history.RecordToolStep,
    ASSISTANT + b"recall": memory.RecallFacts,
    ASSISTANT + b"ordinary-facts": memory.ReadOrdinaryFacts,
    ASSISTANT + b"remember": memory.RememberFact,
    ASSISTANT + b"remember-privately": memory.RememberPrivately,
    ASSISTANT + b"forget": memory.ForgetFact,
    ASSISTANT + b"would-ask": offers.CheckLabel,
    ASSISTANT + b"offers": offers.RequestOffers,
    ASSISTANT + b"search-memory": recall.SearchMemory,
    ASSISTANT + b"append-note": notes.AppendNote,
    ASSISTANT + b"edit-note": notes.EditNote,
    ASSISTANT + b"keep-file": notes.KeepFile,
    ASSISTANT + b"add-reminder": schedules.AddReminder,
    ASSISTANT + b"add-run": schedules.AddRun,
    ASSISTANT + b"add-watcher": schedules.AddWatcher,
    ASSISTANT + b"list-schedules": schedules.ListSchedules,
    ASSISTANT + b"cancel-schedule": schedules.CancelSchedule,
    ASSISTANT + b"show-schedules": schedule_changes.ShowSchedules,
    ASSISTANT + b"cancel-match": schedule_changes.CancelMatch,
    ASSISTANT + b"move-match": schedule_changes.MoveMatch,
    ASSISTANT + b"pause-watcher": schedule_changes.PauseWatcher,
    ASSISTANT + b"set-time-zone": schedule_changes.SetTimeZone,
}
_ACCEPTING_GET: Final = CORE_ROUTES.accepting_get | {
    date.ReadDate,
    grants.ReadGrants,
    history.LoadToolHistory,
    history.LoadConversation,
    memory.RecallFacts,
    schedules.ListSchedules,
}
ROUTES: Final = Routes(_BY_URL, _ACCEPTING_GET)
# The functions that need a capability, and so appear by name in approvals and the dashboard.
GUARDED_FUNCTIONS: Final = {
    call.name: call for call in _BY_URL.values() if call.capability and call.name not in FUNCTIONS
}
