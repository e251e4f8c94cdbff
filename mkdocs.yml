# `make docs` copies the pages to build/manual under their repository paths, so that relative
# links work both in the repository and on the site. The site loads nothing from other hosts.
site_name: Akshi mesh
docs_dir: build/manual
site_dir: build/site
use_directory_urls: false # so that the site also opens from a directory
theme:
  name: material
  font: false # the default fonts come from Google
  features:
    - content.code.copy
    - navigation.footer
    - navigation.prune
    - navigation.sections
    - navigation.tabs
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Switch to light mode }
extra:
  # Unless a file name here contains "iframe-worker", the offline plugin loads one from a CDN.
  polyfills:
    - docs/assets/iframe-worker.js
    - docs/assets/search-query.js
extra_css:
  - docs/assets/manual.css
plugins:
  - search:
      separator: '[\s\-,:;!?=\[\]()"`/]+|\.(?!\d)'
      fields:
        title: { boost: 5.0 } # with the default of 1,000, one word in a heading beats any text
  - offline
markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
hooks:
  - .ci/manual.py
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /examples/
nav:
  - Get started:
      - Introduction: README.md
      - Overview: docs/index.md
      - Install and uninstall: docs/howto/install.md
      - Tutorial: docs/tutorial/first-app.md
      - Concepts: docs/concepts.md
      - Security: docs/security.md
      - Limits: docs/reference/limits.md
      - Performance: docs/explanation/performance.md
      - FAQ: docs/faq.md
  - Build on the mesh:
      - Tasks and journals:
          - Typed agents: docs/howto/typed-agents.md
          - Shared journals: docs/howto/journals.md
          - Offline records: docs/howto/records.md
          - Queries and counters: docs/howto/record-queries.md
          - Attach files: docs/howto/files.md
          - Import and export: docs/howto/import-records.md
          - Read-only journals: docs/howto/read-only.md
          - A tree of sites: docs/howto/sites.md
          - Batches: docs/howto/batches.md
          - Erase an entry: docs/howto/erase-entries.md
          - API clients: docs/howto/clients.md
          - Testnet: docs/howto/testnet.md
          - Examples: examples/README.md
      - Agents:
          - Your first agent: docs/howto/first-agent.md
          - Python agents: docs/howto/python-agents.md
          - Any Python library: docs/howto/libraries.md
          - Capabilities: docs/howto/capabilities.md
          - PostgreSQL and S3: docs/howto/databases.md
          - Write a workflow: docs/howto/workflows.md
          - Orders from another firm: docs/howto/orders.md
          - Schedules: docs/howto/schedule.md
          - Other languages: docs/howto/other-languages.md
          - Native agents: docs/howto/native-agents.md
      - Connect:
          - Devices and invitations: docs/howto/devices.md
          - NAT traversal: docs/howto/nat.md
          - Brokers: docs/howto/brokers.md
          - Fleets and pools: docs/howto/fleet.md
          - Deployments: docs/howto/deploy.md
          - Send code to the data: docs/howto/code-to-data.md
  - Use the assistant:
      - On all your devices: docs/tutorial/first-mesh.md
      - Assistant and chat: docs/howto/assistant.md
      - Models: docs/howto/models.md
      - Another device's model: docs/howto/remote-models.md
      - Files, web and skills: docs/howto/assistant-tools.md
      - Reminders and briefings: docs/howto/reminders.md
      - Documents (RAG): docs/howto/documents.md
      - MCP servers: docs/howto/mcp.md
      - Telegram and Delta Chat: docs/howto/messengers.md
      - Dashboard and phone: docs/howto/dashboard.md
      - Agents on other devices: docs/howto/delegation.md
      - Coding agents: docs/howto/coding-agent.md
      - Port forwarding: docs/howto/port-forwarding.md
  - Operate:
      - Approvals and labels: docs/howto/approvals.md
      - Budgets and secrets: docs/howto/budgets-and-secrets.md
      - systemd and Docker: docs/howto/service.md
      - Backup and upgrade: docs/howto/backup-and-upgrade.md
      - Logs and metrics: docs/howto/monitoring.md
      - Lost or stolen device: docs/howto/lost-device.md
      - Troubleshooting: docs/troubleshooting.md
  - Reference:
      - Interfaces:
          - Command line: docs/reference/cli.md
          - runtime.toml: docs/reference/runtime-toml.md
          - Python SDK: docs/reference/python-sdk.md
          - Typed agents: docs/reference/typed-agents.md
          - Python client: docs/reference/python-client.md
          - HTTP API: docs/reference/operations.md
          - Log events: docs/reference/events.md
      - Capabilities:
          - inference: docs/reference/capabilities/inference.md
          - journal: docs/reference/capabilities/journal.md
          - database: docs/reference/capabilities/database.md
          - http_fetch: docs/reference/capabilities/http_fetch.md
          - a2a: docs/reference/capabilities/a2a.md
          - mcp: docs/reference/capabilities/mcp.md
          - filesystem: docs/reference/capabilities/filesystem.md
          - spend: docs/reference/capabilities/spend.md
      - Features:
          - Agents: docs/reference/agents.md
          - Batches: docs/reference/batches.md
          - Python libraries: docs/reference/libraries.md
          - Steps: docs/reference/steps.md
          - Task status: docs/reference/task-status.md
          - Timeouts: docs/reference/timeouts.md
          - Native agents: docs/reference/native-agents.md
          - Coding agents: docs/reference/coding-agents.md
          - Documents: docs/reference/documents.md
          - Assistant and chat: docs/reference/chat.md
          - Approvals: docs/reference/approvals.md
          - Secrets: docs/reference/secrets.md
          - Dashboard: docs/reference/dashboard.md
          - Gateways: docs/reference/gateways.md
          - Pass-through requests: docs/reference/passed-requests.md
          - Mesh: docs/reference/mesh.md
          - Journals: docs/reference/journals.md
          - Trees of sites: docs/reference/trees.md
          - Records: docs/reference/records.md
          - Record imports: docs/reference/record-imports.md
          - Files: docs/reference/files.md
          - Fleets: docs/reference/fleets.md
          - Packages: docs/reference/packages.md
          - Node: docs/reference/node.md
          - What a node stores: docs/reference/storage.md
      - Releases:
          - Release notes: CHANGELOG.md
          - Compatibility: docs/reference/compatibility.md
          - Known issues: docs/reference/known-issues.md
          - Dependencies: docs/reference/dependencies.md
      - Glossary: docs/glossary.md
  - Internals:
      - Design:
          - docs/architecture.md
          - docs/threat-model.md
          - docs/explanation/sandbox.md
          - docs/explanation/scale.md
          - docs/explanation/proofs.md
      - Contributing:
          - CONTRIBUTING.md
          - docs/explanation/testing.md
          - docs/debugging.md
          - docs/releasing.md
          - docs/roadmap.md
          - SECURITY.md
      - Specifications:
          - docs/spec/envelope.md
          - docs/spec/handshake.md
          - docs/spec/tasks.md
          - docs/spec/journal.md
          - docs/spec/erasures.md
          - docs/spec/tallies.md
          - docs/spec/trees.md
          - docs/spec/records.md
          - docs/spec/queries.md
          - docs/spec/files.md
          - docs/spec/agent-abi.md
          - docs/spec/runner.md
          - docs/spec/cleanup.md
          - docs/spec/events.md
          - docs/spec/approvals.md
          - docs/spec/labels.md
          - docs/spec/services.md
          - docs/spec/channels.md
          - docs/spec/reader.md
          - docs/spec/audit.md
          - docs/spec/grants.md
          - docs/spec/blobs.md
          - docs/spec/addresses.md
          - docs/spec/directory.md
          - docs/spec/relay.md
          - docs/spec/streams.md
          - docs/spec/remote-models.md
          - docs/spec/broker.md
          - docs/spec/iroh.md
          - docs/spec/mail.md
          - docs/spec/devices.md
          - docs/spec/copies.md
          - docs/spec/generations.md
          - docs/spec/fleet.md
          - docs/spec/registrar.md
          - docs/spec/pools.md
          - docs/spec/schedules.md
          - docs/spec/consumers.md
          - docs/spec/package.md
          - docs/spec/deploy.md
          - docs/spec/a2a-binding.md
          - docs/spec/acp.md
      # The hook appends the decision records to this section.
