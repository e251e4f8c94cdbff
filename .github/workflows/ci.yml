# This workflow has never run on GitHub: only the jobs of .ci/run, which it calls, are tested.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    name: ${{ matrix.job }}, Python ${{ matrix.python }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        job: [checks, suite, stories, proofs]
        python: ["3.14"]
        include:
          - { job: suite, python: "3.15" }
    # The tests install Debian's packages as root, and make jails and network namespaces.
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # earlier releases are installed from the history
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v3 # for ntfy, which Debian 12 lacks
        if: matrix.job != 'checks'
        with:
          init-shell: none
      - uses: actions/setup-node@v7 # for MCP servers from npm
        if: matrix.job != 'checks'
        with:
          node-version: "26"
      - uses: dtolnay/rust-toolchain@stable # for Rust agents
        if: matrix.job != 'checks'
      - uses: actions/setup-java@v6 # for the TLA+ models
        if: matrix.job == 'proofs'
        with:
          distribution: temurin
          java-version: "25"
      - run: .ci/run ${{ matrix.job }}

  machines:
    name: machines in QEMU
    runs-on: ubuntu-latest
    timeout-minutes: 120
    # mmdebstrap builds the guests as root, with mounts.
    container:
      image: python:3.14-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3 # for the guests' Python
        with:
          init-shell: none
      - run: make test-vms

  homes:
    name: two homes over iroh
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # The test builds iroh-relay, and makes network namespaces and routers as root.
    container:
      image: python:3.14-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: dtolnay/rust-toolchain@v1
        with:
          toolchain: "1.100"
      - uses: mamba-org/setup-micromamba@v3 # for the model server
        with:
          init-shell: none
      - run: apt-get update && apt-get install -y iproute2
      - run: make test-nat

  # Not yet run on a Mac. On Linux, tests/stories/test_macos.py does the same with a mock.
  macos:
    name: macOS (experimental, never run)
    runs-on: macos-latest
    timeout-minutes: 30
    continue-on-error: true
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.14"
      - run: pip install . hypothesis pytest pytest-randomly pytest-timeout pytest-trio pytest-xdist
      - run: akshi-node wasm-only --yes && akshi-node run --init --detach
      - run: akshi-node doctor
      - run: |
          echo 'def answer(task): return task.text.upper()' > "$RUNNER_TEMP/clerk.py"
          akshi-node agents add "$RUNNER_TEMP/clerk.py"
          akshi-node task send self/clerk hello | grep HELLO
          akshi-node stop
      - run: python -m pytest tests/attacks/test_paths.py tests/sandbox/kernel/test_processes.py tests/sandbox/worker/test_zygote.py
