"""A home in the state in which the migration of node.db leaves one of release 0.11 or older."""

import tomllib
from contextlib import closing, contextmanager
from functools import partial

from akshi_mesh.config.load import load_config
from akshi_mesh.process.home import Home
from akshi_mesh.tables import TABLES
from akshi_mesh.upgrade.home import reread, upgrade_at_start
from sync.storage.database import Database
from sync.storage.migrations import mark_old_home, mark_unlabeled_home

ECHO = '[[agents]]\nname = "echo"\nsource = "echo.py"\n'
ASSISTANT = '[[agents]]\nname = "helper"\nbuiltin = "assistant"\n'


class OldHome:
    """`marks` are rows of `kept_defaults`, and `approved` are the agents that have run."""

    def __init__(self, folder, text, *marks, approved=(), is_old=True):
        self.home = Home(folder / "home")
        self.home.path.mkdir(mode=0o700, parents=True)
        self.file = self.home.config_path
        self.file.write_text(text)
        with self.database() as database, database.transaction():
            if is_old:
                mark_old_home(database)
                mark_unlabeled_home(database)
            for mark in marks:
                database.execute("INSERT INTO kept_defaults VALUES (?, ?)", mark)
            for name in approved:
                database.execute("INSERT INTO agent_modules VALUES (?, 'cid', 1)", (name,))

    @contextmanager
    def database(self):
        with closing(Database.open(str(self.home.database_path), schemas=TABLES)) as database:
            yield database

    def insert(self, table, *row):
        with self.database() as database, database.transaction():
            database.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(row))})", row)

    def rows(self, sql):
        with self.database() as database:
            return database.rows(sql)

    def start(self, file=None, *, last_file=None):
        """Return the configuration with which a node starts."""
        config = load_config(file, home=self.home.path)
        with self.database() as database:
            return upgrade_at_start(self.home, database, config, last_file=last_file)

    def reload(self):
        return reread(self.home, partial(load_config, None, home=self.home.path))

    def written(self, name):
        agents = tomllib.loads(self.file.read_text())["agents"]
        return next(agent for agent in agents if agent["name"] == name)

    def copies(self):
        return [
            path.read_text() for path in sorted(self.home.path.glob("runtime.toml.before-0.12*"))
        ]
