# Run `make help` to list the targets. You need make and python3 (3.14 or 3.15, with venv).
# Everything else is pinned in requirements.lock and tests/locks/.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
RUNTIME := $(VENV)/.runtime
DEV := $(VENV)/.dev
IMAGE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/akshi/microvm/manifest.json
SEED ?= 1
MINUTES ?= 30
PYTEST_ALL := $(BIN)/python -m pytest --dist loadfile --no-loadscope-reorder --randomly-seed=$(SEED)
GUEST_PACKAGES := busybox cpio e2fsprogs mmdebstrap openssh-client qemu-system-arm qemu-system-x86 qemu-user

.DEFAULT_GOAL := setup
.PHONY: help setup install demo quick test format docs dev lint typecheck reference docs-serve lock clean
.PHONY: test-all test-ci test-unit test-processes test-stories test-extended test-releases test-frameworks test-libraries
.PHONY: test-recipes test-conformance test-microvm test-nat test-vms test-nightly simulate verify
.PHONY: test-native-libraries test-services test-month test-photos test-soak test-whisper test-libreoffice coverage mutation bench bench-models microvm check-advisories engine-wheel test-engine record-release security-release

# Included before the rules, because their prerequisites use its variables.
include tests/tools.mk

help:
	@awk -F ':.* ## ' '/^##@ /{printf "%s%s:\n", sep, substr($$0, 5); sep="\n"} /^[a-z0-9 -]+:.* ## /{printf "  %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

##@ Start here

demo: $(RUNTIME) ## show trust, sandboxing, crash recovery and offline sync on three real nodes
	@$(BIN)/akshi-node testnet tour

quick: lint ## check style and types, run the tests that your change affects, and name further targets
	$(BIN)/mypy
	$(BIN)/python -m tests.quick

test: lint ## run all static checks and the unit tests (5 to 7 minutes on two cores)
	@echo "Checking types and running the unit tests. This takes about 5 to 7 minutes on two cores."
	$(MAKE) --no-print-directory -j2 typecheck test-unit

format: $(DEV) ## format the code, and apply ruff's automatic fixes
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

docs: $(DEV) ## build the manual in build/site, and fail on a broken link
	rm -rf build/manual && mkdir -p build/manual
	cp -R docs examples *.md build/manual
	mkdir build/manual/sandbox && cp -R sandbox/wit build/manual/sandbox
	mkdir -p build/manual/sandbox/sdk && cp sandbox/sdk/akshi.* build/manual/sandbox/sdk
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

##@ Development

setup install: $(RUNTIME) ## install the node and its dependencies into .venv

dev: $(DEV) ## also install the development tools

lint: $(DEV) ## check formatting and lint rules
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .

# `make test` runs this beside the unit tests, because mypy takes a minute or two without its cache.
typecheck: $(DEV) ## check types and the import rules
	$(BIN)/mypy
	$(BIN)/lint-imports --no-cache
	$(BIN)/lint-imports --no-cache .ci/cycles.toml

reference: $(DEV) ## regenerate the reference pages and the blocking client's wrappers
	$(BIN)/python -m tests.reference.blocking_client
	$(BIN)/python -m tests.reference

docs-serve: docs ## build the manual, and serve it at http://127.0.0.1:8000
	$(BIN)/python -m http.server --bind 127.0.0.1 --directory build/site $(or $(PORT),8000)

lock: $(DEV) ## regenerate the lock files from pyproject.toml
	$(BIN)/uv pip compile -q --universal --python-version 3.14 --generate-hashes --no-emit-index-url --no-emit-find-links --no-header --group build pyproject.toml -o requirements.lock
	$(BIN)/uv pip compile -q --universal --python-version 3.14 --generate-hashes --no-emit-index-url --no-emit-find-links --no-header --group build --group dev --extra anywhere --extra deltachat --extra keyring pyproject.toml -o tests/locks/dev.lock
	$(BIN)/uv pip compile -q --universal --python-version 3.14 --generate-hashes --no-emit-index-url --no-emit-find-links --no-header --group agents -o tests/locks/agents.lock
	$(BIN)/uv pip compile -q --universal --python-version 3.14 --generate-hashes --no-emit-index-url --no-emit-find-links --no-header --group frameworks -o tests/locks/frameworks.lock
	$(BIN)/uv pip compile -q --universal --python-version 3.14 --generate-hashes --no-emit-index-url --no-emit-find-links --no-header --group strands -o tests/locks/strands.lock
	$(BIN)/uv pip compile -q --universal --python-version 3.14 --generate-hashes --no-emit-index-url --no-emit-find-links --no-header --group a2a-0-3 -o tests/locks/a2a-0.3.lock

# The image goes into the user's cache. Modules are compiled first, because a guest cannot save bytecode.
microvm: $(RUNTIME) ## install QEMU, and build the microVM image for tier 3 agents
	@command -v qemu-system-x86_64 >/dev/null || $(call from_debian,qemu-system-x86,agents of tier 3)
	$(BIN)/python -m compileall -q -l sandbox sandbox/jail sandbox/microvm sandbox/worker
	$(BIN)/akshi-node microvm

clean: ## remove the virtual environments and build output
	rm -rf build $(VENV) .venv-releases .venv-agents .venv-frameworks .venv-whisper

##@ More tests

test-all: $(DEV) ## run test-processes and test-stories
	$(PYTEST_ALL) -n auto --slow processes --slow long --slow stories

# One run keeps all CPUs busy, because the tests that wait overlap with those that compute.
test-ci: $(DEV) java $(TLC) $(VERIFY_JS) $(CLIENTS) ## run test-all, test-conformance, and the short forms of test-releases and verify
	$(PYTEST_ALL) -n auto $(patsubst %,--slow %,processes long stories releases conformance verify)

# Each worker runs whole files, in an order that the seed determines: make test-unit SEED=7.
# These tests are CPU-bound, so there is one worker per CPU.
# AFTER_COVERAGE=1 leaves out the tests that `make coverage` has already run.
test-unit: $(DEV) ## run the tests that start no process, and a dozen smoke tests with real nodes
	$(PYTEST_ALL) -p tests.one_report -n $$(getconf _NPROCESSORS_ONLN) $(if $(AFTER_COVERAGE),--after-coverage)

test-processes: $(DEV) ## run the tests that start a process or compute for many seconds
	$(PYTEST_ALL) -n auto --slow processes --slow long

test-stories: $(DEV) ## run the end-to-end tests with the manual, browsers, brokers and models
	$(PYTEST_ALL) -n auto --slow stories

# A whole .ci/run leaves these out, to stay within an hour on two cores.
test-extended: $(DEV) ## run the longest stories: large meshes, crashes at every step, compilers and messengers
	$(PYTEST_ALL) -n auto --slow extended

# The releases and their pages come from the git history. test-ci leaves out `releases_extended`.
test-releases: $(DEV) ## run the previous release's pages and nodes against this one, and upgrade older homes
	$(PYTEST_ALL) -n 2 --slow releases --slow releases_extended

test-frameworks: test-libraries test-recipes ## test third-party frameworks and coding agents against a node

# Runs unmodified pydantic-ai, openai-agents and langgraph programs as tier 2 agents, and ADK and
# Strands as clients.
test-libraries: $(DEV) $(FRAMEWORKS) $(STRANDS)
	$(BIN)/python -m pytest --slow frameworks

# Each coding agent downloads up to 400 MB, so test-extended runs only opencode.
test-recipes: $(DEV) nodejs ripgrep
	$(BIN)/python -m pytest --slow recipes

test-conformance: $(DEV) $(CLIENTS) ## run the client scenarios of MCP's conformance suite
	$(BIN)/python -m pytest --slow conformance

# Needs micromamba, and downloads about 1 GB. Under root, the node runs as an ordinary user.
test-native-libraries: $(DEV) ## run twelve current libraries in tier 2, their examples, and the tutorial as a new user
	$(BIN)/python -m pytest --slow libraries

# Installs the drivers from the package index.
test-services: $(DEV) postgres pgbouncer seaweedfs minio ## run unchanged database and S3 clients in tier 2, against real servers
	$(BIN)/python -m pytest --slow services

# Needs micromamba, downloads about 600 MB, and takes several minutes.
test-whisper: $(DEV) whisper ## set a reminder by voice, with a speech synthesizer and a real Whisper server
	$(BIN)/python -m pytest --slow whisper

test-libreoffice: $(DEV) libreoffice ## pass exports and workbooks through a real LibreOffice, and import them
	$(BIN)/python -m pytest --slow libreoffice

test-microvm: $(DEV) $(IMAGE) ## run the tests that boot a microVM
	$(BIN)/python -m pytest --slow microvm

# Needs root. It runs in network namespaces that have no route to the outside.
test-nat: $(DEV) nftables iroh-relay model ## test NAT traversal with a real iroh relay and nine pairs of routers
	$(BIN)/python -m pytest -rP --slow homes

# Needs root and micromamba. The guests are cached in ~/.cache/akshi/machines; see docs/explanation/testing.md.
test-vms: $(DEV) ## test a small server and an ARM64 machine in QEMU, including power loss
	@dpkg -s $(GUEST_PACKAGES) >/dev/null 2>&1 || $(call from_debian,$(GUEST_PACKAGES),the guests)
	$(BIN)/python -m pytest --slow machines

# Kills a node at every step of an agent's question, then runs each attack at full load for 20 s.
test-nightly: $(DEV) ## run the long crash and attack tests (90 minutes)
	$(BIN)/python -m pytest --slow night
	$(BIN)/python -u -m tests.attacks.pressure --seconds 20
	$(BIN)/python -u -m tests.attacks.neighbour --seconds 20

test-month: $(DEV) ## run the field stations unattended for a simulated month (2 minutes)
	$(BIN)/python -m pytest -rP --slow night tests/stories/test_unattended_month.py

test-photos: $(DEV) ## send a week of photos (1.2 GB) through cuts and kills
	$(BIN)/python -m pytest --slow night tests/stories/test_offline_photos.py -k 300

# Needs two idle cores, and downloads psycopg. For a short trial: make test-soak MINUTES=2 SEED=7.
test-soak: $(DEV) $(NATS_NEWEST) postgres ## run varied work on four nodes under faults, and check that nothing is lost (30 minutes)
	$(BIN)/python -m tests.soak --minutes $(MINUTES) --seed $(SEED)

##@ Verification and benchmarks

# SHORT=1 skips the planted bugs, and runs one seed for each kind of fault.
simulate: $(DEV) ## simulate whole meshes with faults, and check that planted bugs are found
	$(if $(SHORT),,$(BIN)/python -m pytest --slow sim)
	$(BIN)/python -m testnet sim --seed 1 --seeds $(if $(SHORT),6,50) --nodes 5
	$(BIN)/python -m testnet sim --seed 20 --seeds $(if $(SHORT),1,6) --nodes 5 --forked
	$(BIN)/python -m testnet sim --seed 30 --seeds $(if $(SHORT),1,12) --nodes 5 --shared
	$(BIN)/python -m testnet sim --seed 3 --seeds $(if $(SHORT),1,12) --nodes 4 --consumers
	$(BIN)/python -m testnet sim --seed 27 --seeds $(if $(SHORT),4,60) --nodes 5 --splits
	$(BIN)/python -m testnet sim --seed 0 --seeds $(if $(SHORT),3,36) --nodes 7 --trees
	$(BIN)/python -m testnet sim --seed 1 --seeds $(if $(SHORT),5,100) --nodes 4 --keep
	$(BIN)/python -m testnet sim --seed 1 --seeds $(if $(SHORT),3,40) --nodes 3 --restores
	$(BIN)/python -m testnet sim --seed 1 --seeds $(if $(SHORT),1,20) --nodes 3 --lifetimes
	$(if $(SHORT),,$(BIN)/python -m testnet sim --seed 1 --seeds 20 --nodes 3 --cleanups)
	$(if $(SHORT),,$(BIN)/python -m testnet sim --seed 1 --seeds 6 --nodes 4 --erasures)
	$(if $(SHORT),,$(BIN)/python -m testnet sim --seed 1 --seeds 6 --nodes 4 --records)

# Also runs the second implementation; see docs/explanation/proofs.md.
# ONLY=Delivery selects tests by name. TLC_CACHE=off checks unchanged models again.
# SHORT=1 skips the planted faults and the longest model-based tests.
verify: $(DEV) java $(TLC) $(VERIFY_JS) ## check the TLA+ models, and test the code against them
	$(BIN)/python -m pytest -rfEP -k "$(ONLY)" --slow verify $(if $(SHORT),,--slow exhaustive)

coverage: $(DEV) ## require full branch coverage of the authorization code
	$(BIN)/python -m tests.deciding

# ONLY="gate reader/mail.py" selects authorization files by any part of their path, and other files
# by the end of their path.
mutation: $(DEV) ## mutate the authorization code, or the files in ONLY, and require a test to fail
	$(BIN)/python -m tests.mutation $(ONLY) --jobs $(JOBS) --tests $(TESTS)

bench: $(DEV) $(NATS_NEWEST) ## measure speed and memory
	$(BIN)/python -m bench --json

# Needs root, micromamba and an idle machine, and downloads 12 GB. The node and Ollama run in a network
# namespace without a route to the outside. For example: make bench-models OPTIONS="--set tuning".
bench-models: $(DEV) ## judge the assistant on everyday requests with two small models on Ollama
	$(BIN)/python -m bench.everyday.ollama
	unshare --net sh -c 'ip link set lo up && $(BIN)/python -m bench.everyday $(OPTIONS)'

##@ Releases

# Needs no network.
check-advisories: $(RUNTIME) ## fail if a known wasmtime advisory affects a node
	$(BIN)/akshi-node advisories check --shipped

# Needs Rust, CMake and a C compiler. The machines that install the wheel need none of them.
engine-wheel: $(RUNTIME) ## build the patched wasmtime engine as a wheel in dist/
	$(BIN)/python .ci/engine_wheel.py dist

# Needs Rust, and is too slow for CI. `akshi-node advisories remove-engine` switches back.
test-engine: $(DEV) ## build the patched wasmtime engine, test its wheel, switch to it, and test the sandbox
	$(BIN)/python -m pytest --slow engine
	$(BIN)/akshi-node advisories build-engine
	$(BIN)/akshi-node advisories check
	$(BIN)/python -m pytest tests/sandbox/worker/test_*.py tests/sandbox/wasi/test_*.py \
		$(patsubst %,tests/sandbox/agents/test_%.py,compile runtime zygote_client) \
		$(patsubst %,tests/sandbox/runtimes/test_%.py,forks restored_forks precompile source)

# That release writes its homes, a backup and audit bundles.
record-release: $(DEV) ## record the data that a release stores: COMMIT=…
	$(BIN)/python -m tests.releases.record $(or $(COMMIT),$(error name the release: COMMIT=…))

# For example, make security-release WASMTIME=51.0.2. See SECURITY.md.
security-release: $(DEV) ## upgrade wasmtime, run CI and build a wheel: WASMTIME=…
ifdef WASMTIME
	sed -i.old 's/"wasmtime==[^"]*"/"wasmtime==$(WASMTIME)"/' pyproject.toml && rm pyproject.toml.old
	$(MAKE) --no-print-directory -o $(DEV) lock
	$(MAKE) --no-print-directory dev
endif
	$(BIN)/akshi-node advisories refresh --shipped $(OSV)
	.ci/run
	$(BIN)/python -m hatchling build -t wheel

$(VENV)/bin/python:
	$(PYTHON) -m venv $(VENV)

# A lock is complete, so pip need not resolve.
$(RUNTIME): requirements.lock pyproject.toml | $(VENV)/bin/python
	$(BIN)/python -m pip install -q --disable-pip-version-check --no-deps --require-hashes -r requirements.lock
	$(BIN)/python -m pip install -q --disable-pip-version-check --no-deps --no-build-isolation -e .
	touch $@

# Compiling every file of every tool would take a minute, so the tests compile only what they import.
$(DEV): tests/locks/dev.lock $(RUNTIME)
	$(BIN)/python -m pip install -q --disable-pip-version-check --no-compile --no-deps --require-hashes -r $<
	touch $@

$(IMAGE): sandbox/microvm/image.py
	$(MAKE) --no-print-directory microvm
