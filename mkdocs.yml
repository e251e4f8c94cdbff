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
  - The mesh:
      - Get started:
          - Introduction: README.md
          - Overview: docs/index.md
          - Install and uninstall: docs/howto/install.md
          - Tutorial: docs/tutorial/first-app.md
          - Concepts: docs/concepts.md
          - Security: docs/security.md
          - FAQ: docs/faq.md
      - Guides:
          - Agents: docs/howto/agents.md
          - Libraries: docs/howto/libraries.md
          - Workflows: docs/howto/workflows.md
          - Records: docs/howto/records.md
          - Journals: docs/howto/journals.md
          - Sites: docs/howto/sites.md
          - Connections: docs/howto/connections.md
          - Operation: docs/howto/operation.md
          - Testnet: docs/howto/testnet.md
          - Examples: examples/README.md
          - Troubleshooting: docs/troubleshooting.md
      - Reference:
          - Agents: docs/reference/agents.md
          - Libraries: docs/reference/libraries.md
          - Workflows: docs/reference/workflows.md
          - Records: docs/reference/records.md
          - Journals: docs/reference/journals.md
          - Sites: docs/reference/sites.md
          - Connections: docs/reference/connections.md
          - Operation: docs/reference/operation.md
          - Capabilities:
              - inference: docs/reference/capabilities/inference.md
              - journal: docs/reference/capabilities/journal.md
              - database: docs/reference/capabilities/database.md
              - http_fetch: docs/reference/capabilities/http_fetch.md
              - a2a: docs/reference/capabilities/a2a.md
              - mcp: docs/reference/capabilities/mcp.md
              - filesystem: docs/reference/capabilities/filesystem.md
              - spend: docs/reference/capabilities/spend.md
          - Limits: docs/reference/limits.md
          - Performance: docs/explanation/performance.md
          - Glossary: docs/glossary.md
      - Interfaces:
          - Command line: docs/reference/cli.md
          - runtime.toml: docs/reference/runtime-toml.md
          - Python SDK: docs/reference/python-sdk.md
          - Python client: docs/reference/python-client.md
          - HTTP API: docs/reference/operations.md
          - Log events: docs/reference/events.md
          - What a node stores: docs/reference/storage.md
      - Releases:
          - Release notes: CHANGELOG.md
          - Compatibility: docs/reference/compatibility.md
          - Known issues: docs/reference/known-issues.md
  - The assistant:
      - Assistant and chat: docs/howto/assistant.md
      - On all your devices: docs/tutorial/first-mesh.md
      - Models: docs/howto/models.md
      - MCP servers: docs/howto/mcp.md
      - Telegram and Delta Chat: docs/howto/messengers.md
      - Dashboard and phone: docs/howto/dashboard.md
      - Coding agents: docs/howto/coding-agent.md
      - Reference: docs/reference/assistant.md
  - Internals:
      - Design:
          - docs/architecture.md
          - docs/threat-model.md
          - docs/explanation/sandbox.md
          - docs/explanation/assistant.md
          - docs/explanation/scale.md
          - docs/explanation/proofs.md
      - Contributing:
          - CONTRIBUTING.md
          - docs/explanation/testing.md
          - docs/debugging.md
          - docs/releasing.md
          - docs/reference/dependencies.md
          - docs/roadmap.md
          - SECURITY.md
      # The hook appends the specifications and the decision records to this book.
