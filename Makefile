# The commands of this repository. After `make deps` plain cargo commands work too.

SHELL := /bin/bash
export PATH := $(HOME)/.cargo/bin:$(PATH)
RELEASE := cargo build --release --locked
BIN := $(or $(CARGO_TARGET_DIR),target)/release

.DEFAULT_GOAL := help
.PHONY: help deps deps-test build tools package run test lint fmt docs bench bench-redis bench-large bench-archive torture torture-cluster torture-postgres test-upgrade test-ha test-spreadsheet models fuzz-api

help: ## Show the commands
	@grep -E '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 18

deps: ## Install what building needs and this machine lacks (Debian), and compile RocksDB once
	@scripts/install-deps.sh build
	@scripts/build-rocksdb.sh

deps-test: ## The same for tests, benchmark and torture
	@scripts/install-deps.sh test
	@scripts/build-rocksdb.sh

build: deps ## Build the optimised server
	$(RELEASE) -p kvstore

tools: deps-test
	$(RELEASE) -p kvstore -p kvstore-bench -p kvstore-torture

package: ## Make a Debian package, a tarball for Linux with glibc 2.28 or newer, and the clients in target/package
	@scripts/install-deps.sh package
	@scripts/package.sh "$$(scripts/build-portable.sh)" "$(dir $(BIN))package"
	@scripts/package-clients.sh "$(dir $(BIN))package"

run: build ## Serve on http://127.0.0.1:8000 with the data in ./kvstore-data
	exec $(BIN)/kvstore serve

test: deps-test ## Format check, lints, tests, docs, the example and a short torture run
	@scripts/test.sh

lint: deps ## Lints, with warnings as errors
	cargo clippy --locked --workspace --all-targets -- -D warnings

fmt: ## Format the code
	cargo fmt --all

docs: deps ## Build the API documentation
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps

bench: tools ## Measure the server against its peers on this machine
	$(BIN)/kvstore-bench --svg $(BIN)/rates.svg

bench-redis: build deps-test ## Measure Redis's protocol beside a real Redis, with pipelines of 1, 16 and 64
	scripts/bench-redis.sh $(BIN)/kvstore

bench-large: tools ## Measure 16 million entries under a memory cap of 1 GiB
	$(BIN)/kvstore-bench large

bench-archive: tools ## Measure a restore of 2 GB and 3.6 million writes, and the rates with an archive
	$(BIN)/kvstore-bench archive

# The tool exits with 3 where a part could not run; make says "Error 3" then, and itself always exits with 2.
torture: tools ## 200 kill -9 cycles, histories, power loss, I/O errors, a stalled sync, full disks, the archive
	$(BIN)/kvstore-torture full --cycles 200

# KVSTORE_TEST_DATABASE_URL names a database of your own, WHOSE ENTRIES ARE DELETED. It is not broken, only nodes and Redis are, so make
# says "Error 3".
torture-postgres: tools ## 50 restarts of PostgreSQL, and Redis, nodes and links that break
	$(BIN)/kvstore-torture postgres

torture-cluster: tools ## Failovers, and rounds of faults, of clusters of three and five nodes; then of servers with deliberate faults
	$(BIN)/kvstore-torture cluster
	$(BIN)/kvstore-torture cluster --nodes 5 --failovers 0 --handovers 0
	cargo build --locked -p kvstore --features mutants --target-dir $(BIN)/../mutants
	$(BIN)/kvstore-torture cluster-mutants --binary $(BIN)/../mutants/debug/kvstore

# FROM names the commit to upgrade from; the default is the last release.
FROM ?= 3701b02
test-upgrade: deps-test ## A cluster of an earlier commit is upgraded node by node, under writes
	rm -rf $(BIN)/../earlier/tree && mkdir -p $(BIN)/../earlier/tree && git archive $(FROM) | tar -x -C $(BIN)/../earlier/tree
	cd $(BIN)/../earlier/tree && CARGO_TARGET_DIR=../target $(MAKE) build
	KVSTORE_TEST_EARLIER_BINARY=$(abspath $(BIN)/../earlier/target/release/kvstore) cargo test --locked -p kvstore --test it cluster::upgrade -- --ignored --nocapture

test-ha: tools ## 10 failovers of PostgreSQL under Patroni
	$(BIN)/kvstore-torture ha --failovers 10

test-spreadsheet: deps ## Have LibreOffice open and save exports, and renew the fixtures that make test imports
	scripts/install-deps.sh spreadsheet
	cargo test --locked -p kvstore --test it transfer::spreadsheet:: -- --ignored
	cargo test --locked -p kvstore --test it transfer::spreadsheet::

models: deps ## Check the models of protocols within wider bounds than make test
	cargo test --locked -p kvstore-models -- --ignored --nocapture --test-threads 1

fuzz-api: deps-test ## Many more generated requests against the OpenAPI document than make test
	cargo build --locked -p kvstore
	@scripts/schemathesis.sh 3000
