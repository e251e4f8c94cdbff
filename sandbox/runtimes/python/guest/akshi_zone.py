"""Local time in the node's time zone. The runtime's libc only knows UTC.

The zone is a host call, made when a task first needs it. The methods of `date` and `datetime` are
replaced in the C types themselves: with subclasses, `type(value) is datetime` would depend on who
created the value.
"""

import base64
import calendar
import functools
import gc
import io
import json
import logging
import math
import re
import sys
import time
from datetime import UTC, date, datetime, timezone, tzinfo
from zoneinfo import ZoneInfo

from wit_world.imports import http_fetch

_REQUEST = '{"url": "http://assistant.akshi.internal/local-zone", "method": "POST"}'
_CONSTANTS = ("timezone", "altzone", "daylight", "tzname")
# This also keeps the replaced methods alive, for bytecode that has already cached them.
_DATE, _DATETIME = dict(vars(date)), dict(vars(datetime))
_asctime, _strftime, _time = time.asctime, time.strftime, time.time


@functools.cache
def _zone() -> tzinfo:
    data = base64.b64decode(json.loads(http_fetch.fetch(_REQUEST))["body"])
    return ZoneInfo.from_file(io.BytesIO(data)) if data else UTC


def _aware(moment: datetime) -> datetime:
    return moment.replace(tzinfo=_zone()) if moment.utcoffset() is None else moment


def _now(cls, tz=None):
    moment = _DATETIME["now"](cls, _zone() if tz is None else tz)
    return moment.replace(tzinfo=None) if tz is None else moment


def _from_timestamp(cls, timestamp, tz=None):
    moment = _DATETIME["fromtimestamp"](cls, timestamp, _zone() if tz is None else tz)
    return moment.replace(tzinfo=None) if tz is None else moment


def _date_from_timestamp(cls, timestamp, /):
    moment = datetime.fromtimestamp(math.floor(timestamp))
    return cls(moment.year, moment.month, moment.day)


def _today(cls):
    return cls.fromtimestamp(time.time())


def _timestamp(self):
    return _DATETIME["timestamp"](_aware(self))


def _as_timezone(self, tz=None):
    convert = _DATETIME["astimezone"]
    if tz is not None and tz is self.tzinfo:
        return self
    in_utc = convert(_aware(self), UTC)
    if tz is None:
        local = convert(in_utc, _zone())
        tz = timezone(local.utcoffset(), local.tzname())
    return convert(in_utc, tz)


def _localtime(seconds=None, /):
    moment = datetime.fromtimestamp(math.floor(_time() if seconds is None else seconds), _zone())
    offset_s = int(moment.utcoffset().total_seconds())
    is_dst = int(bool(moment.dst()))
    return time.struct_time((*moment.timetuple()[:8], is_dst, moment.tzname(), offset_s))


def _mktime(parts, /):
    year, month, day, hour, minute, second, _, _, is_dst = parts
    # As in C, a field that is out of range carries into the next one.
    years, month = divmod(month - 1, 12)
    first_s = datetime(year + years, month + 1, 1, tzinfo=UTC).timestamp()
    wall_s = first_s + ((day - 1) * 24 + hour) * 3_600 + minute * 60 + second
    moment = datetime.fromtimestamp(wall_s, UTC).replace(tzinfo=_zone())
    if is_dst == 0 and moment.dst() and not moment.replace(fold=1).dst():
        moment = moment.replace(fold=1)
    return moment.timestamp()


def _with_seconds(pattern, seconds):
    """Replace `%s` in `pattern` by the Unix time that `seconds()` returns. libc assumes UTC."""

    def replace(found: re.Match) -> str:
        return str(math.floor(seconds())) if found[1] == "s" else found[0]

    return re.sub("%[-_0]?(.)", replace, pattern) if "s" in pattern else pattern


def _format_datetime(self, format):
    return _DATE["strftime"](self, _with_seconds(format, self.timestamp))


def _seconds_of(parts) -> float:
    if getattr(parts, "tm_gmtoff", None) is None:
        return _mktime(parts)
    return calendar.timegm(parts) - parts.tm_gmtoff


def _format(pattern, parts=None, /):
    parts = _localtime() if parts is None else parts
    pattern = _with_seconds(pattern, lambda: _seconds_of(parts))
    if getattr(parts, "tm_zone", None):
        hours, minutes = divmod(abs(parts.tm_gmtoff) // 60, 60)
        sign = "-" if parts.tm_gmtoff < 0 else "+"
        known = {"%Z": parts.tm_zone, "%z": f"{sign}{hours:02}{minutes:02}"}
        pattern = re.sub("%.", lambda found: known.get(found[0], found[0]), pattern)
    return _strftime(pattern, parts)


def _constant(name: str):
    """Return `time.timezone` or one of its relatives, from the offsets in January and July."""
    if name not in _CONSTANTS:
        raise AttributeError(f"module 'time' has no attribute {name!r}")
    year = time.gmtime().tm_year
    seasons = (datetime(year, month, 1, tzinfo=_zone()) for month in (1, 7))
    winter, summer = sorted(seasons, key=datetime.utcoffset)
    time.timezone = -int(winter.utcoffset().total_seconds())
    time.altzone = -int(summer.utcoffset().total_seconds())
    time.daylight = int(time.timezone != time.altzone)
    time.tzname = (winter.tzname(), summer.tzname())
    return getattr(time, name)


def _replace_methods(cls: type, **methods) -> None:
    (namespace,) = gc.get_referents(vars(cls))  # the dict behind the read-only proxy
    namespace.update(methods)


def install() -> None:
    _replace_methods(
        date, today=classmethod(_today), fromtimestamp=classmethod(_date_from_timestamp)
    )
    _replace_methods(
        datetime,
        now=classmethod(_now),
        fromtimestamp=classmethod(_from_timestamp),
        timestamp=_timestamp,
        strftime=_format_datetime,
        astimezone=_as_timezone,
    )
    sys._clear_internal_caches()
    # As the built-in functions, these take no `self` if a class has them as attributes.
    time.localtime = logging.Formatter.converter = staticmethod(_localtime)
    time.mktime = staticmethod(_mktime)
    time.strftime = staticmethod(_format)
    time.asctime = staticmethod(lambda parts=None, /: _asctime(parts or _localtime()))
    time.ctime = staticmethod(lambda seconds=None, /: _asctime(_localtime(seconds)))
    for name in _CONSTANTS:
        vars(time).pop(name, None)
    time.__getattr__ = _constant
