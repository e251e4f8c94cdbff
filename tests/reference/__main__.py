"""Regenerate the generated parts of the pages in docs/reference."""

from tests.reference import cli, events, operations, python_api, runtime_toml, storage


def main() -> None:
    introduction = operations.PAGE.read_text().partition(operations.BEGIN)[0]
    operations.PAGE.write_text(introduction + operations.BEGIN + operations.table())
    cli.CLI.write_text(cli.regenerated(cli.CLI.read_text()))
    for module in (events, runtime_toml, storage):
        module.PAGE.write_text(module.regenerated(module.PAGE.read_text()))
    for name in python_api.PAGES:
        (python_api.REFERENCE / name).write_text(python_api.regenerated(name))


if __name__ == "__main__":
    main()
