"""Store each water level from the stations, and post an alarm for those that mean a flood."""

import json

import akshi

ALARM_URL = "http://127.0.0.1:8750/alarms"
FLOOD_LEVEL_M = 4.0


def answer(task: akshi.Task) -> str:
    # Parse the whole batch first, so that a malformed reading fails before anything is posted.
    readings = [(entry.tag, entry.at_ms, float(entry.text)) for entry in task.entries]
    akshi.database.execute("CREATE TABLE IF NOT EXISTS readings (station, at_ms, level_m)")
    akshi.database.execute_many("INSERT INTO readings VALUES (?, ?, ?)", readings)

    floods = [(station, level_m) for station, _, level_m in readings if level_m >= FLOOD_LEVEL_M]
    if floods:
        response = akshi.http.fetch(ALARM_URL, method="POST", body=json.dumps(floods))
        if response.status >= 300:
            raise akshi.GiveUp(f"the alarm service returned status {response.status}")

    [[total]] = akshi.database.query("SELECT count(*) FROM readings").rows
    return f"readings stored: {total}"
