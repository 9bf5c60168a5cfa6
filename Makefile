# The commands of this repository. Plain Cargo commands work too, and `make deps` makes them faster.

SHELL := /bin/bash
export PATH := $(HOME)/.cargo/bin:$(PATH)
RELEASE := cargo build --release --locked --config .cargo/short-build.toml
BIN := $(or $(CARGO_TARGET_DIR),target)/release
SHIPPED = $(dir $(BIN))$(shell PATH="$(PATH)" rustc --print host-tuple)/dist/kvstore
# Runs the tests that scripts/tests/tiers.toml and steps.toml assign to the current target.
RUN_TESTS = scripts/python.sh -Bu scripts/tests/run.py $@
# The seed of test-random and fuzz-api. Set it on the command line to repeat a run.
SEED := $(shell echo $$RANDOM$$RANDOM)
# Options for the server, a benchmark or the soak test, as in `make run ARGS="--redis-listen 6380"`.
ARGS :=

.DEFAULT_GOAL := help
.PHONY: help help-all root-access micromamba deps deps-test deps-system deps-redis-8 deps-pythons build tools shipped package release soak run test test-slow test-system test-release test-random test-variations test-cluster fixtures lint fmt docs reference bench torture torture-cluster torture-postgres torture-upgrade test-upgrade test-production test-image test-ha test-citus test-generators test-queues test-redis test-spreadsheet models fuzz-api

# A line that starts with "##" begins a section of the help, and "##" after a target describes it.
FORMAT_HELP := sed -nE 's/^\#\# (.*)/\n\1:/p; s/^([a-z-]+):.*\#\# /  \1\t/p' | expand -t 20

help:
	@sed -n '/^## Everyday work/,/^fmt:/p' Makefile | $(FORMAT_HELP)
	@printf '\nRun "make help-all" for slower tests, benchmarks and packages.\n'

help-all:
	@cat Makefile | $(FORMAT_HELP)

## Everyday work

run: build ## Serve on http://127.0.0.1:8000 with the data in ./kvstore-data, or with the options in ARGS
	exec $(BIN)/kvstore serve $(ARGS)

build: deps ## Build the server in release mode
	$(RELEASE) -p kvstore

test: deps-test ## Run the unit tests, and the quick tests of all three deployments
	@$(RUN_TESTS)

lint: ## Run all linters and type checkers, and check the licenses and versions of crates
	@scripts/install-deps.sh lint
	@scripts/install-packages.sh lint
	@scripts/build-rocksdb.sh
	@$(RUN_TESTS)

fmt: ## Format the code
	cargo fmt --all

## Setup and generated files

deps: ## Install missing build dependencies (Debian) and compile RocksDB and Luau once
	@scripts/install-deps.sh build
	@scripts/build-rocksdb.sh

deps-test: ## Install PostgreSQL, Redis and the other dependencies of make test
	@scripts/install-deps.sh test
	@scripts/build-rocksdb.sh

deps-system: ## Install the dependencies of the other tests and the benchmarks
	@scripts/install-deps.sh system
	@scripts/install-packages.sh system
	@scripts/build-rocksdb.sh

deps-redis-8: deps-test ## Install Redis 8 and Valkey with micromamba, for the tests of field TTLs and imports
	@scripts/install-packages.sh redis

deps-pythons: ## Install the oldest and the newest Python with micromamba, for the tests of the Python client
	@scripts/install-packages.sh pythons

root-access:
	@[ $$(id -u) = 0 ] || { echo "These tests mount disks and boot systemd, so run them as root." >&2; exit 1; }

micromamba:
	@command -v micromamba >/dev/null || { echo "micromamba is missing. Install it from https://mamba.readthedocs.io, then try again." >&2; exit 1; }

tools: deps-system
	$(RELEASE) -p kvstore -p kvstore-torture

# The soak test and the benchmarks measure the binary that the packages contain.
shipped: deps-system
	$(RELEASE) -p kvstore-bench
	@scripts/build-portable.sh

docs: deps ## Build the API documentation
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps

reference: deps ## Regenerate docs/reference and crates/api/openapi.json from the source code
	UPDATE_REFERENCE=1 cargo test --locked -p kvstore -p kvstore-api --lib --bins reference::

fixtures: deps-test ## Generate the missing compatibility fixtures for the current storage formats
	$(RUN_TESTS)

## Slower tests

test-slow: deps-test ## Run the slow Rust tests that need neither root access nor more packages than make test
	@$(RUN_TESTS)

test-system: root-access deps-system deps-redis-8 deps-pythons ## Run the slow tests, browser tests, client libraries and short tortures
	@$(RUN_TESTS)

test-release: root-access micromamba deps-system ## Run the long and random tests, which take hours
	@$(RUN_TESTS) --jobs 1

test-random: deps-system deps-redis-8 deps-pythons ## Run the Rust tests of the first two tiers, with a new seed for the property tests
	PROPTEST_RNG_SEED=$(SEED) EXTREMES_SEED=$(SEED) SERIAL_ORDER_ROUNDS=100000 $(RUN_TESTS)

test-variations: deps-system ## Run the slow variations of the tests in the first two tiers
	$(RUN_TESTS)

test-redis: deps-redis-8 ## Compare 700,000 random commands with Redis, and run the other long Redis tests
	$(RUN_TESTS) --jobs 2

test-queues: deps-system ## Run the job queue libraries and deployments that make test-system leaves out
	scripts/install-deps.sh queues
	scripts/install-packages.sh queues
	$(RUN_TESTS) --jobs 2

test-generators: deps-system ## Generate C# and Java clients from the simplified OpenAPI document, and run them
	scripts/install-deps.sh generators
	scripts/install-packages.sh generators
	$(RUN_TESTS) --jobs 1

test-spreadsheet: deps-test ## Regenerate the CSV fixtures by opening and saving exports in LibreOffice
	scripts/install-deps.sh spreadsheet
	$(RUN_TESTS)
	cargo test --locked --workspace --test it transfer::spreadsheet::

test-cluster: deps-system ## Test a cluster with client libraries, a slow network, slow disks and 2 GB of data, and print the figures
	$(RUN_TESTS) --nocapture --jobs 1

# FROM names the commit to upgrade from. The default is the previous release, 0.3.0.
FROM ?= 63d1df55
EARLIER := $(abspath $(BIN)/../earlier)
test-upgrade: deps-test ## Test upgrades of a cluster and of PostgreSQL nodes from an earlier commit under write load
	KVSTORE_TEST_EARLIER_BINARY=$$(scripts/build-commit.sh $(FROM) "$(EARLIER)") && \
	export KVSTORE_TEST_EARLIER_BINARY && \
	$(RUN_TESTS) --nocapture --jobs 1

test-production: deps-system ## Follow the production guide on four Debian containers, and check the result
	cargo build --locked --workspace --bins --examples
	scripts/test-production.sh $(BIN)/../debug/kvstore

test-image: root-access deps ## Build the container image with Buildah, and keep a key across two containers
	scripts/install-deps.sh image
	scripts/test-image.sh

test-ha: tools ## Test 10 PostgreSQL failovers under Patroni, with watchers of the change feed
	$(BIN)/kvstore-torture ha --failovers 10

# The rolling upgrade on Citus starts at 0.2.0, whose nodes have no leases on the workers.
test-citus: deps-test ## Crash the workers of a Citus cluster and change its shards, after you have installed Citus
	KVSTORE_TEST_EARLIER_BINARY=$$(scripts/build-commit.sh ec6836ca "$(EARLIER)") && \
	export KVSTORE_TEST_EARLIER_BINARY && \
	$(RUN_TESTS) --jobs 1

models: deps-test ## Run the protocol model checks with larger bounds than make test-system uses
	$(RUN_TESTS) --nocapture --jobs 1

fuzz-api: deps-system ## Fuzz the API against its OpenAPI document for longer than make test-system does
	cargo build --locked --workspace --all-targets
	scripts/schemathesis.sh 3000 $(SEED)

## Fault injection

# The tool exits with 3 where a part could not run; make says "Error 3" then, and itself always exits with 2.
torture: tools ## Test one node with 200 kill -9 cycles, power loss, disk faults, archive faults and 100,000 jobs
	$(BIN)/kvstore-torture model --deployments single,full-disk
	$(BIN)/kvstore-torture queues --nodes 1
	$(BIN)/kvstore-torture full --cycles 200

torture-cluster: tools ## Inject faults into clusters of three and five nodes, and check that deliberate bugs are caught
	$(BIN)/kvstore-torture cluster
	$(BIN)/kvstore-torture cluster --nodes 5 --failovers 0 --handovers 0
	$(BIN)/kvstore-torture queues --nodes 3
	$(BIN)/kvstore-torture model --deployments cluster
	$(BIN)/kvstore-torture peer-resets
	cargo build --locked -p kvstore --features mutants --target-dir $(BIN)/../mutants
	$(BIN)/kvstore-torture cluster-mutants --binary $(BIN)/../mutants/debug/kvstore

# KVSTORE_TEST_DATABASE_URL names a database of your own, WHOSE ENTRIES ARE DELETED. It is not broken, only nodes and Redis are, so make
# says "Error 3".
torture-postgres: tools ## Test 50 PostgreSQL restarts, failures of Redis, nodes and connections, and 100,000 changes in the feed
	$(BIN)/kvstore-torture model --deployments postgres
	$(BIN)/kvstore-torture postgres

torture-upgrade: tools ## Inject faults into a cluster in which some nodes run an earlier commit
	earlier=$$(scripts/build-commit.sh $(FROM) "$(EARLIER)") && \
	$(BIN)/kvstore-torture cluster --earlier-binary "$$earlier" --rounds 20 --failovers 0 --handovers 0

soak: shipped ## Run an application on a cluster for an hour while nodes fail, and chart the run
	$(RELEASE) -p kvstore-torture
	$(BIN)/kvstore-torture soak --binary $(SHIPPED) --svg $(BIN)/soak.svg $(ARGS)

## Benchmarks

# Valkey (valkey-server) and Kvrocks (kvrocks) are measured if they are on the PATH.
bench: shipped ## Measure every figure of docs/benchmarks.md twice, or the parts in ARGS="--only http,queues"
	$(BIN)/kvstore-bench --server $(SHIPPED) $(ARGS)

## Releases

package: ## Build a Debian package, a Linux tarball (glibc 2.28 or newer) and the clients in target/package
	@scripts/install-deps.sh package
	@scripts/release/build.sh

release: ## Build the packages from a clean checkout, then install and test each of them
	@changes=$$(git status --porcelain) && [ -z "$$changes" ] || { echo "A release needs a Git checkout without uncommitted changes." >&2; exit 1; }
	@scripts/install-deps.sh system
	@scripts/release/build.sh
	@scripts/release/verify.sh
