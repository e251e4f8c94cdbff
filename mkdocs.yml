# `make docs` copies the pages to build/manual with their places in the repository, so that links
# between docs/ and the pages beside it hold in both.
site_name: Akshi mesh
docs_dir: build/manual
site_dir: build/site
use_directory_urls: false # the site opens from a folder, too
theme:
  name: readthedocs
  highlightjs: false # it would be loaded from another host
markdown_extensions:
  - toc:
      permalink: true
hooks:
  - .ci/manual.py
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /docs/adr/
  /examples/
nav:
  - README.md
  - docs/index.md
  - docs/tutorial/first-mesh.md
  - docs/howto/README.md
  - Begin:
      - docs/howto/install.md
      - docs/howto/first-agent.md
      - docs/howto/chat.md
      - docs/howto/assistant.md
      - docs/howto/coding-agent.md
      - docs/howto/documents.md
      - docs/howto/local-model.md
      - docs/howto/dashboard.md
      - docs/howto/phone.md
  - What agents can do:
      - docs/howto/inference.md
      - docs/howto/journal.md
      - docs/howto/database.md
      - docs/howto/http_fetch.md
      - docs/howto/a2a.md
      - docs/howto/mcp.md
      - docs/howto/mcp-remote.md
      - docs/howto/filesystem.md
      - docs/howto/spend.md
      - docs/howto/secrets.md
      - docs/howto/approvals.md
      - docs/howto/labels.md
  - Write agents:
      - docs/howto/write-an-agent.md
      - docs/howto/conversations.md
      - docs/howto/files.md
      - docs/howto/waiting.md
      - docs/howto/schedule.md
      - docs/howto/native-agents.md
      - docs/howto/microvm.md
      - docs/howto/testnet.md
  - Other programs:
      - docs/howto/python.md
      - docs/howto/clients.md
      - docs/howto/openai.md
  - Other nodes:
      - docs/howto/trust-and-grants.md
      - docs/howto/two-homes.md
      - docs/howto/anywhere.md
      - docs/howto/fleet.md
      - docs/howto/pools.md
      - docs/howto/packages.md
      - docs/howto/deploy.md
  - Keep it up:
      - docs/howto/operations.md
      - docs/howto/audit.md
      - docs/howto/upgrade.md
      - docs/debugging.md
  - Reference:
      - docs/reference/cli.md
      - docs/reference/runtime-toml.md
      - docs/reference/passed-requests.md
      - docs/reference/operations.md
      - docs/reference/events.md
      - docs/reference/limits.md
      - docs/reference/compatibility.md
      - docs/reference/python-libraries.md
      - docs/reference/dependencies.md
      - docs/glossary.md
      - CHANGELOG.md
  - Explanation:
      - docs/threat-model.md
      - docs/explanation/sandbox.md
      - docs/explanation/attacks.md
      - docs/explanation/performance.md
      - docs/explanation/scale.md
      - docs/explanation/proofs.md
  - Specifications:
      - docs/spec/envelope.md
      - docs/spec/handshake.md
      - docs/spec/tasks.md
      - docs/spec/journal.md
      - docs/spec/agent-abi.md
      - docs/spec/approvals.md
      - docs/spec/labels.md
      - docs/spec/reader.md
      - docs/spec/audit.md
      - docs/spec/grants.md
      - docs/spec/blobs.md
      - docs/spec/addresses.md
      - docs/spec/directory.md
      - docs/spec/relay.md
      - docs/spec/broker.md
      - docs/spec/iroh.md
      - docs/spec/mail.md
      - docs/spec/fleet.md
      - docs/spec/registrar.md
      - docs/spec/pools.md
      - docs/spec/package.md
      - docs/spec/deploy.md
      - docs/spec/a2a-binding.md
      - docs/spec/acp.md
  - The project:
      - CONTRIBUTING.md
      - docs/architecture.md
      - docs/explanation/testing.md
      - docs/releasing.md
      - docs/roadmap.md
      - SECURITY.md
