"""Unit tests for the base's agent. They need no node."""

import json
from dataclasses import dataclass, field

import akshi
import akshi_testing
import pytest


@dataclass
class AlarmService:
    status: int = 204
    alarms: list[object] = field(default_factory=list)

    def fetch(self, request: str) -> str:
        self.alarms += json.loads(json.loads(request)["body"])
        return json.dumps({"status": self.status, "headers": {}, "url": "", "body": ""})


def test_stores_each_reading_and_reports_only_floods() -> None:
    service = AlarmService()
    host = akshi_testing.host({"http-fetch.fetch": service.fetch}, database=True, journal=True)
    host.append("readings", "east", "1.8")
    host.append("readings", "north", "4.6")

    assert akshi_testing.ask("monitor.py", entries_of="readings") == "readings stored: 2"
    stored = akshi.database.query("SELECT station, level_m FROM readings").rows
    assert stored == [["east", 1.8], ["north", 4.6]]
    assert service.alarms == [["north", 4.6]]


def test_stores_a_reading_once_although_its_alarm_fails_at_first() -> None:
    service = AlarmService(status=503)
    host = akshi_testing.host({"http-fetch.fetch": service.fetch}, database=True, journal=True)
    host.append("readings", "north", "4.6")
    with pytest.raises(akshi_testing.Failed, match="status 503"):
        akshi_testing.ask("monitor.py", entries_of="readings")

    service.status = 204
    assert akshi_testing.ask("monitor.py", entries_of="readings") == "readings stored: 1"
