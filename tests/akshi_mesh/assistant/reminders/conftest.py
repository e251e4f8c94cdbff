"""Reminders are tested on the same node as schedules."""

from tests.akshi_mesh.features.schedule.conftest import node

__all__ = ["node"]
