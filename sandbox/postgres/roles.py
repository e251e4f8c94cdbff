"""The check that a role cannot reach beyond its database, and a summary of its rights.

The node does not parse SQL, so the role is the only limit on a driver. The check runs on each new
connection before the driver gets it, because a role can be changed at any time.

That session already has the driver's settings, and the role may own a schema with its own
`pg_roles` or `=`. So the check qualifies every table, function, operator and type with
`pg_catalog`. It starts from `SESSION_USER`, because a role can give itself another default `role`.
It asks for `MEMBER`, which also covers roles whose rights are not inherited but can be taken with
`SET ROLE`. One row is always there, so an empty one never counts as a pass.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Self

from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.errors import RoleTooPowerful, protocol_violation
from sandbox.postgres.settings import LIBRARY_NAMES

_FILES: Final = "can reach the server's files"
_PROGRAMS: Final = "can run programs on the server"
_ADMINISTERS: Final = "administers the server"
_ATTRIBUTES: Final = {
    "rolsuper": "is a superuser",
    "rolcreaterole": "can create roles",
    "rolreplication": "can replicate",
}
_ROLES: Final = {
    "pg_execute_server_program": _PROGRAMS,
    "pg_read_server_files": _FILES,
    "pg_write_server_files": _FILES,
    "pg_read_all_data": "can read every role's password hashes",  # in `pg_authid`
    # Hosted servers have these in place of the attributes.
    "azure_pg_admin": _ADMINISTERS,
    "cloudsqlsuperuser": _ADMINISTERS,
    "rds_superuser": _ADMINISTERS,
    "rds_replication": "can replicate",
}
# Only superusers may call these, unless someone has granted them.
_FUNCTIONS: Final = {
    "dblink_connect_u": "can connect as the server's own user",
    "lo_export": _FILES,
    "lo_import": _FILES,
    "pg_file_rename": _FILES,
    "pg_file_unlink": _FILES,
    "pg_file_write": _FILES,
    "pg_ls_dir": _FILES,
    "pg_read_binary_file": _FILES,
    "pg_read_file": _FILES,
}
# Since version 15, a role can be granted the right to set these, or to use ALTER SYSTEM.
_PARAMETERS: Final = dict.fromkeys(LIBRARY_NAMES, _PROGRAMS)
_ALTER_SYSTEM: Final = {"alter system": "can change the server's configuration"}
# Every predefined role but `pg_database_owner` applies to all databases, and new ones keep coming.
# Only they can have a name that starts with "pg_".
_PREDEFINED: Final = {"predefined": "has rights in the server's other databases"}
# The worst come first.
_POWERS: Final = _ATTRIBUTES | _ROLES | _FUNCTIONS | _ALTER_SYSTEM | _PARAMETERS | _PREDEFINED
_OLD_VERSION: Final = re.compile(rb"(?:[0-9]|1[0-4])(?![0-9])")
_END: Final = ("end", "")
_NAME_CHARS_MAX: Final = 63


def _one_of(names: Iterable[str]) -> str:
    return f"OPERATOR(pg_catalog.=) ANY ('{{{','.join(names)}}}'::pg_catalog.name[])"


_REACHABLE: Final = """WITH reachable AS (
    SELECT oid, rolname, rolsuper, rolcreaterole, rolreplication FROM pg_catalog.pg_roles
    WHERE pg_catalog.pg_has_role(SESSION_USER, oid, 'MEMBER'))"""
_IS_PREDEFINED: Final = """(reachable.rolname OPERATOR(pg_catalog.~) '^pg_'::pg_catalog.text
    AND reachable.rolname OPERATOR(pg_catalog.<>) 'pg_database_owner'::pg_catalog.name)"""
# Each row is a key of `_POWERS`, and a role that has this power. A row "revoke" has one of the
# login role's own memberships that leads to a refused role.
# The SETs last only for this query, and keep the driver's settings from disturbing it.
# Only internal and C functions (languages 12 and 13) count, since anyone can write a namesake.
_COMMON_CHECK: Final = f"""SET LOCAL statement_timeout = 0; SET LOCAL client_min_messages = error;
{_REACHABLE}
SELECT rolname, rolname FROM reachable WHERE rolname {_one_of(_ROLES)}
UNION ALL (SELECT 'predefined', rolname FROM reachable WHERE {_IS_PREDEFINED} LIMIT 10)
UNION ALL (SELECT DISTINCT 'revoke'::pg_catalog.name, pg_catalog.pg_get_userbyid(roleid)
    FROM pg_catalog.pg_auth_members, reachable
    WHERE pg_catalog.pg_get_userbyid(member) OPERATOR(pg_catalog.=) SESSION_USER
    AND ({_IS_PREDEFINED} OR rolname {_one_of(_ROLES)})
    AND pg_catalog.pg_has_role(roleid, reachable.oid, 'MEMBER') LIMIT 20)
UNION ALL (SELECT 'rolsuper', rolname FROM reachable WHERE rolsuper LIMIT 10)
UNION ALL (SELECT 'rolcreaterole', rolname FROM reachable WHERE rolcreaterole LIMIT 10)
UNION ALL (SELECT 'rolreplication', rolname FROM reachable WHERE rolreplication LIMIT 10)
UNION ALL (SELECT proname, rolname FROM reachable, pg_catalog.pg_proc
    WHERE proname {_one_of(_FUNCTIONS)} AND prolang OPERATOR(pg_catalog.<) 14::pg_catalog.oid
    AND pg_catalog.has_function_privilege(reachable.oid, pg_proc.oid, 'EXECUTE') LIMIT 10)
UNION ALL SELECT 'end', ''"""  # noqa: S608 - only constants are inserted
_PARAMETER_CHECK: Final = f"""
UNION ALL (SELECT 'alter system', rolname FROM reachable, pg_catalog.pg_parameter_acl
    WHERE pg_catalog.has_parameter_privilege(reachable.oid, parname, 'ALTER SYSTEM') LIMIT 10)
UNION ALL (SELECT parname::pg_catalog.name, rolname FROM reachable, pg_catalog.pg_parameter_acl
    WHERE parname::pg_catalog.name {_one_of(_PARAMETERS)}
    AND pg_catalog.has_parameter_privilege(reachable.oid, parname, 'SET') LIMIT 10)"""  # noqa: S608

RIGHTS_QUERY: Final = f"""SET LOCAL search_path = pg_catalog, pg_temp;
{_REACHABLE},
schemas AS (SELECT oid FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'),
tables AS (SELECT
    bool_or(has_any_column_privilege(reachable.oid, pg_class.oid, 'SELECT')) AS is_readable,
    bool_or(has_any_column_privilege(reachable.oid, pg_class.oid, 'INSERT, UPDATE')
        OR has_table_privilege(reachable.oid, pg_class.oid, 'DELETE, TRUNCATE')) AS is_writable
    FROM pg_class JOIN schemas ON schemas.oid = relnamespace, reachable
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
    AND has_schema_privilege(reachable.oid, relnamespace, 'USAGE') GROUP BY pg_class.oid)
SELECT count(*) FILTER (WHERE is_readable), count(*) FILTER (WHERE is_writable),
    EXISTS (SELECT FROM reachable, schemas
        WHERE has_schema_privilege(reachable.oid, schemas.oid, 'CREATE'))
    OR EXISTS (SELECT FROM reachable
        WHERE has_database_privilege(reachable.oid, current_database(), 'CREATE')),
    (SELECT count(*) FROM pg_proc WHERE prosecdef
        AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)
        AND proowner NOT IN (SELECT oid FROM reachable)
        AND EXISTS (SELECT FROM reachable
            WHERE has_function_privilege(reachable.oid, pg_proc.oid, 'EXECUTE')))
FROM tables"""  # noqa: S608 - only constants are inserted


def role_check(server_version: bytes) -> str:
    """Return the query for `check_role`. A version that cannot be read counts as a recent one."""
    return _COMMON_CHECK if _OLD_VERSION.match(server_version) else _COMMON_CHECK + _PARAMETER_CHECK


def check_role(address: DatabaseAddress, rows: Sequence[tuple[str, ...]]) -> None:
    """Raise `RoleTooPowerful` unless the rows of `role_check` show a narrow role."""
    for key, power in _POWERS.items():
        if holders := _names_in(rows, key):
            # Only the hint names the other role, because that name is text from the server.
            is_own = address.user in holders
            relation = "" if is_own else "is a member of a role that "
            revoke = "" if is_own else f"revoke its membership in {holders[0]!r}, or "
            granted = sorted(filter(str.isprintable, _names_in(rows, "revoke")))
            if granted and key in _ROLES | _PREDEFINED:
                roles = ", ".join(map(_identifier, granted))
                revoke = f"run `REVOKE {roles} FROM {_identifier(address.user)};`, or "
            raise RoleTooPowerful(
                f"the database role {address.user!r} {relation}{power}, which is not allowed",
                hint=f"{revoke}use a narrow role, such as: {narrow_role_sql(address)}",
            )
    if list(rows) != [_END]:
        raise protocol_violation("an invalid answer to the role check")


def _names_in(rows: Sequence[tuple[str, ...]], key: str) -> list[str]:
    return [row[-1][:_NAME_CHARS_MAX] for row in rows if row[:1] == (key,)]


def narrow_role_sql(address: DatabaseAddress) -> str:
    """Return statements that create a role which can only read this database's tables."""
    role = _identifier(f"{address.database}_agent")
    return (
        f"CREATE ROLE {role} LOGIN PASSWORD '...'; "
        f"GRANT CONNECT ON DATABASE {_identifier(address.database)} TO {role}; "
        f"GRANT USAGE ON SCHEMA public TO {role}; "
        f"GRANT SELECT ON ALL TABLES IN SCHEMA public TO {role};"
    )


def _identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


@dataclass(frozen=True, slots=True)
class RoleRights:
    """A role's privileges, including any that it gains by switching to another role.

    This informs the owner, and promises nothing: the rights can change at any time.

    Attributes:
        readable: The number of tables and views that it can read.
        writable: The number of those that it can change.
        can_create: Whether it can create tables or schemas, other than temporary ones.
        checks_password: False if the server let the role in without asking for the password.
        definers: The number of `SECURITY DEFINER` functions of other roles that it can call. They
            run with their owners' rights, and the catalog does not say what they do.
    """

    role: str
    readable: int
    writable: int
    can_create: bool
    checks_password: bool
    definers: int = 0

    @classmethod
    def parse(cls, role: str, rows: Sequence[tuple[str, ...]], *, checks_password: bool) -> Self:
        """Read the rows of `RIGHTS_QUERY`."""
        try:
            [(readable, writable, can_create, definers)] = rows
            tables = int(readable), int(writable)
            return cls(role, *tables, can_create == "t", checks_password, int(definers))
        except ValueError:
            raise protocol_violation("an invalid list of the role's rights") from None

    @property
    def is_read_only(self) -> bool:
        return not (self.writable or self.can_create or self.definers)

    def __str__(self) -> str:
        tables = "1 table" if self.readable == 1 else f"{self.readable:,} tables"
        changes = f"{self.writable:,}" if self.writable else "none"
        creates = "can" if self.can_create else "cannot"
        known = (
            f"role {self.role} can read {tables} and change {changes}, and {creates} create tables"
        )
        if not self.definers:
            return known
        noun = "function" if self.definers == 1 else "functions"
        functions = f"{self.definers:,} SECURITY DEFINER {noun}"
        return f"{known}; what it can do through {functions} is unknown"
