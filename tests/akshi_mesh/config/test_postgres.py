"""Parsing of [[agents.postgres]] in runtime.toml."""

from tests.akshi_mesh.config.reading import read, wrong

AGENT = '[[agents]]\nname = "quoter"\nsource = "quoter.py"\ntier = 2\n'
STOCK = '[[agents.postgres]]\nname = "stock"\nurl = "postgresql://quoter@db.example/shop"\n'


def test_database_declares_a_secret_for_its_agent_only():
    config = read(AGENT + STOCK + 'url_env = "DATABASE_URL"\nretry = true\n')

    (grant,) = config.agents[0].postgres
    (source,) = config.secrets
    assert (grant.address.host, grant.url_env, grant.retry) == ("db.example", "DATABASE_URL", True)
    assert (source.binding.name, source.binding.agent) == ("postgres.quoter.stock", "quoter")
    assert source.binding.place == grant.secret_place


def test_password_in_the_file_is_refused_without_being_quoted():
    for text in (STOCK.replace("quoter@", "quoter:hunter2@"), STOCK + 'password = "hunter2"\n'):
        (problem,) = wrong(AGENT + text)

        assert "password" in problem
        assert "hunter2" not in problem


def test_tier_1_agent_cannot_have_a_database():
    (problem,) = wrong(AGENT.replace("tier = 2\n", "") + STOCK)

    assert "tier = 2" in problem


def test_database_needs_a_url():
    (problem,) = wrong(AGENT + '[[agents.postgres]]\nname = "stock"\n')

    assert "needs 'url'" in problem


def test_ca_file_is_relative_to_the_configuration_and_reported_if_missing():
    config = read(AGENT + STOCK.replace("/shop", "/shop?sslrootcert=missing.pem"))

    assert config.agents[0].postgres[0].address.ca_file == "/base/missing.pem"
    assert any("/base/missing.pem" in str(note) for note in config.notes)
