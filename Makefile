# The commands of this repository. After `make deps` plain cargo commands work too.

SHELL := /bin/bash
export PATH := $(HOME)/.cargo/bin:$(PATH)
RELEASE := cargo build --release --locked
BIN := $(or $(CARGO_TARGET_DIR),target)/release

.DEFAULT_GOAL := help
.PHONY: help deps deps-test build tools package run test lint fmt docs reference bench bench-redis bench-large bench-postgres bench-queues bench-capped bench-archive torture torture-cluster torture-postgres test-upgrade test-ha test-queues test-redis test-spreadsheet models fuzz-api

help: ## List the available targets
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 18

deps: ## Install missing build dependencies (Debian) and compile RocksDB once
	@scripts/install-deps.sh build
	@scripts/build-rocksdb.sh

deps-test: ## Install the dependencies of the tests, benchmarks and fault tests
	@scripts/install-deps.sh test
	@scripts/build-rocksdb.sh

build: deps ## Build the server in release mode
	$(RELEASE) -p kvstore

tools: deps-test
	$(RELEASE) -p kvstore -p kvstore-bench -p kvstore-torture

package: ## Build a Debian package, a Linux tarball (glibc 2.28 or newer) and the clients in target/package
	@scripts/install-deps.sh package
	@scripts/package.sh "$$(scripts/build-portable.sh)" "$(dir $(BIN))package"
	@scripts/package-clients.sh "$(dir $(BIN))package"

run: build ## Serve on http://127.0.0.1:8000 with the data in ./kvstore-data
	exec $(BIN)/kvstore serve

test: deps-test ## Run the format check, lints, documentation build, tests and short fault tests
	@scripts/test.sh

lint: deps ## Run Clippy with warnings as errors
	cargo clippy --locked --workspace --all-targets -- -D warnings

fmt: ## Format the code
	cargo fmt --all

docs: deps ## Build the API documentation
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps

reference: deps ## Regenerate docs/reference and crates/api/openapi.json from the source code
	UPDATE_REFERENCE=1 cargo test --locked -p kvstore -p kvstore-api --lib --bins reference::

bench: tools ## Measure the server against its peers on this machine
	$(BIN)/kvstore-bench --svg $(BIN)/rates.svg

# Valkey (valkey-server) and Kvrocks (kvrocks) are measured if they are on the PATH.
bench-redis: build deps-test ## Compare twelve Redis workloads with Redis, Valkey and Kvrocks
	python3 -B scripts/bench/compare.py small $(BIN)/kvstore --output $(BIN)

bench-large: build deps-test ## Compare 7.8 million keys with Kvrocks, over the Redis protocol and HTTP
	python3 -B scripts/bench/compare.py large $(BIN)/kvstore --output $(BIN)

bench-postgres: build deps-test ## Measure the change feed, expiry and large batches on PostgreSQL
	python3 -B scripts/bench/postgres_feed.py $(BIN)/kvstore

bench-queues: build deps-test ## Compare job queues with Redis, and large collections with small ones
	python3 -B scripts/bench/queues.py $(BIN)/kvstore

bench-capped: tools ## Measure 16 million entries under a memory cap of 1 GiB
	$(BIN)/kvstore-bench large

bench-archive: tools ## Measure a restore of 2 GB and 3.6 million writes, and throughput with archiving enabled
	$(BIN)/kvstore-bench archive

# The tool exits with 3 where a part could not run; make says "Error 3" then, and itself always exits with 2.
torture: tools ## Test one node with 200 kill -9 cycles, power loss, disk faults, archive faults and 100,000 jobs
	$(BIN)/kvstore-torture queues --nodes 1
	$(BIN)/kvstore-torture full --cycles 200

# KVSTORE_TEST_DATABASE_URL names a database of your own, WHOSE ENTRIES ARE DELETED. It is not broken, only nodes and Redis are, so make
# says "Error 3".
torture-postgres: tools ## Test 50 PostgreSQL restarts, failures of Redis, nodes and connections, and 100,000 changes in the feed
	$(BIN)/kvstore-torture postgres

torture-cluster: tools ## Inject faults into clusters of three and five nodes, and check that deliberate bugs are caught
	$(BIN)/kvstore-torture cluster
	$(BIN)/kvstore-torture cluster --nodes 5 --failovers 0 --handovers 0
	$(BIN)/kvstore-torture queues --nodes 3
	cargo build --locked -p kvstore --features mutants --target-dir $(BIN)/../mutants
	$(BIN)/kvstore-torture cluster-mutants --binary $(BIN)/../mutants/debug/kvstore

# FROM names the commit to upgrade from; the default is the last release.
FROM ?= 3701b02
test-upgrade: deps-test ## Test upgrades of a cluster and of PostgreSQL nodes from an earlier commit under write load
	rm -rf $(BIN)/../earlier/tree && mkdir -p $(BIN)/../earlier/tree && git archive $(FROM) | tar -x -C $(BIN)/../earlier/tree
	cd $(BIN)/../earlier/tree && CARGO_TARGET_DIR=../target $(MAKE) build
	KVSTORE_TEST_EARLIER_BINARY=$(abspath $(BIN)/../earlier/target/release/kvstore) cargo test --locked -p kvstore --test it -- cluster::upgrade postgres::upgrade --ignored --nocapture --test-threads 1

test-ha: tools ## Test 10 PostgreSQL failovers under Patroni, with watchers of the change feed
	$(BIN)/kvstore-torture ha --failovers 10

test-queues: deps-test ## Run every job queue library on a single node, a cluster and PostgreSQL
	scripts/install-deps.sh queues
	cargo test --locked -p kvstore --test it -- job_queues:: --include-ignored --test-threads 2

test-redis: deps-test ## Compare 500,000 random commands with the redis-server on the PATH, and run the other long Redis tests
	cargo test --locked -p kvstore --test it -- --ignored redis_protocol:: --test-threads 2

test-spreadsheet: deps ## Regenerate the CSV fixtures by opening and saving exports in LibreOffice
	scripts/install-deps.sh spreadsheet
	cargo test --locked -p kvstore --test it transfer::spreadsheet:: -- --ignored
	cargo test --locked -p kvstore --test it transfer::spreadsheet::

models: deps ## Run the protocol model checks with larger bounds than make test uses
	cargo test --locked -p kvstore-models -- --ignored --nocapture --test-threads 1

fuzz-api: deps-test ## Fuzz the API against its OpenAPI document for longer than make test does
	cargo build --locked -p kvstore
	@scripts/schemathesis.sh 3000
