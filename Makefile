# `make run` runs an example job, `make test` runs the tests, and `make help` lists the rest.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# Build outputs go to a cache outside the checkout, so that a second clone reuses them.
CACHE := $(if $(XDG_CACHE_HOME),$(XDG_CACHE_HOME),$(HOME)/.cache)/tiderace
export CARGO_TARGET_DIR ?= $(CACHE)/target
export RUST_BACKTRACE ?= 0
COMMA := ,
# The tests' servers are on loopback.
export no_proxy := $(addsuffix $(COMMA),$(or $(no_proxy),$(NO_PROXY)))127.0.0.1,localhost
export NO_PROXY := $(no_proxy)

TIDERACE := $(CARGO_TARGET_DIR)/$(addsuffix /,$(CARGO_BUILD_TARGET))release/tiderace
EVENTS := engine/tests/data/golden/events.jsonl.gz

.PHONY: test test-all test-crate slt check-format lint lint-scripts rustdoc build-tests build-all test-tools test-rust test-doc test-postgres-versions test-mysql-versions check-arm64 test-package e2e e2e-core
.PHONY: check-cloud bench-tpch test-tpc test-spark deploy release lint-workflows test-release test-deploy
.PHONY: help run compat mutants mistakes soak miri bench bench-cluster bench-databases bench-kafka bench-lakes bench-serving bench-end-to-end bench-latency bench-expressions bench-flink bench-query bench-state bench-storage bench-operator demo-k8s demo-k8s-down package try-install doc setup services update

help: ## Show this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## Check for the compiler and tools; as root, install missing Debian packages
	@.ci/setup

services: ## Also install the servers and clients that make test uses (FEATURES=full adds the others, and a browser)
	@.ci/setup services
	@e2e/services/kafka.sh install
	@e2e/services/schema-registry.sh install
	@e2e/services/postgres.sh install
	@e2e/services/redis.sh install
	@e2e/services/sql-clients.sh install psql psycopg jdbc python
ifdef FEATURES
	@e2e/services/s3.sh install
	@e2e/services/gcs.sh install
	@e2e/services/azurite.sh install
	@e2e/services/glue.sh install
	@e2e/services/clickhouse.sh install
	@e2e/services/mongodb.sh install
	@e2e/services/mysql.sh install
	@e2e/services/iceberg-rest.sh install
	@e2e/services/lake-tools.sh install
	@e2e/services/sql-clients.sh install pgx node
	@e2e/services/browser.sh install
endif

run: setup ## Build in release mode and run an example job (FEATURES=full adds ClickHouse, Delta Lake, Flight SQL, HTTP, Iceberg, MongoDB and MySQL)
	cargo build --release --locked -p tiderace-worker --bin tiderace $(if $(FEATURES),--features $(FEATURES))
	@echo
	"$(TIDERACE)" run examples/bids-by-channel.yaml -D events=$(EVENTS)
	@examples/what-next "$(TIDERACE)"

# Steps run in this order. Everything is compiled before the first test starts, as some tests have timeouts that load would break.
test: ## Test the default features, with their real servers (FEATURES=full tests all; KEEP_GOING=1 continues after a failure)
	@.ci/setup services
	+@.ci/steps --early services build-tests services test-rust

test-all: ## Test all features, and run the lints, rustdoc, slow tests, all seeds, Kubernetes, mutation tests, the arm64 check, the package, the release and cargo install
	@.ci/setup services
	+@FEATURES=full TIDERACE_ALL_TESTS=1 TIDECLUSTER_FROM=source .ci/steps --early test-tools check-format build-tests test-tools lint rustdoc test-rust test-doc \
	  test-tpc test-spark test-postgres-versions test-mysql-versions e2e mutants check-arm64 test-package lint-workflows test-release test-deploy try-install

test-crate: setup ## Run one crate's tests (CRATE=planner, optionally TEST=filter; FEATURES=full for all of the worker's)
	@.ci/test-crate $(CRATE) $(if $(CRATE),$(TEST))

check-cloud: setup ## Test a real bucket as a store of checkpoints, with the login of the environment (URL=s3://…, gs://… or abfss://…)
	$(if $(URL),,$(error name a bucket and a prefix: make check-cloud URL=gs://BUCKET/PATH))
	@TIDERACE_CLOUD_URL='$(URL)' .ci/test-crate storage --ignored --show-output the_bucket_of_check_cloud

slt: setup ## Run the SQL tests of one file in engine/tests/slt (FILE=join), or of all
	@.ci/test-crate engine $(if $(FILE),--exact slt::$(basename $(notdir $(FILE))),slt::)

check-format:
	cargo fmt --all --check

lint: lint-scripts ## Run clippy on all code, and the linters of Python, JavaScript and Go
	cargo clippy --workspace --all-targets --locked -- -D warnings

lint-scripts:
	e2e/services/lake-tools.sh lint
	e2e/services/sql-clients.sh lint
	e2e/services/clickhouse.sh lint
	e2e/services/browser.sh lint

rustdoc:
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" cargo doc --workspace --no-deps --locked

# Incremental state takes gigabytes, and only helps after an edit. Cargo keeps builds with and without it apart.
ifndef FEATURES
build-tests test-rust: export CARGO_INCREMENTAL ?= 0
endif

build-tests:
	@[ -d "$(CARGO_TARGET_DIR)/debug" ] || echo "The first run compiles everything, into $(CACHE). README.md says how much time and disk that takes."
	cargo build $$(.ci/crates) --locked --bins --tests

build-all:
	cargo build --workspace --locked --keep-going --lib --bins --tests --examples --bench '*'

test-tools:
	@$(MAKE) --no-print-directory services FEATURES=full
	e2e/run --build-only

test-rust:
	.ci/test-rust $(SUITES)

test-doc:
	cargo test --workspace --locked --quiet --doc

test-tpc: ## Check the TPC-H and TPC-DS queries over changing tables against DuckDB
	cargo build --workspace --bins --locked
	e2e/services/tpc.sh tpch "$(CARGO_TARGET_DIR)/debug/tiderace" --check --scale 0.01 --cores 2 --shuffle 1
	e2e/services/tpc.sh tpcds "$(CARGO_TARGET_DIR)/debug/tiderace"

test-spark:
	cargo build --workspace --bins --locked
	e2e/services/spark.sh python engine/connectors/lake/beside_spark.py "$(CARGO_TARGET_DIR)/debug/tiderace"

test-postgres-versions:
	@command -v micromamba >/dev/null || exec .ci/skip "other versions of PostgreSQL need micromamba"; \
	for version in 13 18; do TIDERACE_PG_VERSION=$$version cargo test --locked -p tiderace-postgres -p tiderace-compat --test it -- --quiet; done

test-mysql-versions:
	for version in 8.0 9.6; do TIDERACE_MYSQL_VERSION=$$version cargo test --locked -p tiderace-mysql -p tiderace-compat --test it -- --quiet; done
	TIDERACE_MYSQL_VERSION=mariadb cargo test --locked -p tiderace-mysql -p tiderace-compat --test it -- --quiet --ignored mariadb

check-arm64:
	.ci/arm64

test-package:
	cargo build --workspace --bins --locked
	packages/try "$(CARGO_TARGET_DIR)/debug"

lint-workflows:
	@export PATH=$$PATH:/usr/local/go/bin; if command -v actionlint >/dev/null; then actionlint; \
	elif command -v go >/dev/null; then go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.7; \
	else .ci/skip "checking the workflows needs actionlint or Go"; fi

test-release:
	cargo build --workspace --bins --locked
	release/test files "$(CARGO_TARGET_DIR)/debug"

test-deploy:
	cargo build --workspace --bins --locked
	release/test cluster "$(CARGO_TARGET_DIR)/debug"

compat: ## Check compatibility with earlier releases: Rust API, jobs, options, checkpoints (CI runs all but the slow ones)
	cargo build --workspace --bin tiderace --locked
	cargo test --workspace --locked --quiet --test released --test engine_programs --test storage_programs

e2e: ## Run all scenarios on a local Kubernetes; needs root and Go (E2E="bad_image --keep" selects some)
	cargo build --workspace --bins --locked
	e2e/run $(E2E)

e2e-core: ## Run only the Kubernetes scenarios that CI runs
	cargo build --workspace --bins --locked
	e2e/run --core

DEMO_PROFILE ?= release
demo-k8s: ## Start a local Kubernetes with the operator, Kafka and three example jobs; needs root, Go and cgroup v1
	@examples/kubernetes/demo check
	@.ci/setup
	cargo build --profile $(DEMO_PROFILE) --workspace --bins --locked
	@examples/kubernetes/demo up "$(CARGO_TARGET_DIR)/$(DEMO_PROFILE:dev=debug)"

demo-k8s-down: ## Remove the demo cluster, keeping the build cache
	@examples/kubernetes/demo down

mutants: ## Mutation tests: inject bugs into storage and check that its tests fail (MUTANTS=all runs every test with each)
	TIDERACE_ALL_TESTS=1 TIDERACE_MISTAKES=$(or $(MUTANTS),$(MISTAKES)) cargo test --locked --quiet --workspace --features tiderace-storage/bugs --test crash_points -- mistakes:: --nocapture

mistakes: mutants # its former name

soak: services ## Stress storage, Kafka and simulated jobs with crashes and other faults, for a given time (MINUTES=30 SEED=1)
	.ci/soak $(or $(MINUTES),30) $(or $(SEED),1)

miri: ## Run storage's in-memory tests under Miri; needs nightly Rust (rustup +nightly component add miri)
	PROPTEST_CASES=$(or $(CASES),4) MIRIFLAGS="-Zmiri-disable-isolation -Zmiri-tree-borrows" CARGO_TARGET_DIR="$(CARGO_TARGET_DIR)/miri" \
	cargo +nightly miri test --locked -p tiderace-storage-core --lib -- point:: ordered:: raw:: page_store:: shard::

update: ## Regenerate the CRDs, reference pages and deploy/tiderace.yaml
	UPDATE=1 cargo test --workspace --locked --lib -- up_to_date
	@if PATH=$$PATH:/usr/local/go/bin command -v go >/dev/null; then UPDATE=1 cargo run --quiet --bin tiderace-e2e --locked -- render; \
	else echo "deploy/tiderace.yaml was not regenerated: Go is missing"; fi

bench: setup ## Run the benchmarks: Nexmark, storage, queries, operator (BENCH="q0 q17 --cores 1 --rounds 1" runs only those queries)
	cargo bench --locked --bench nexmark -- $(BENCH)
	$(if $(BENCH),,cargo bench --locked --bench replayed -- $(if $(PEER),--peer "$$(realpath "$(PEER)")"))
	$(if $(BENCH),,cargo bench --locked --bench ycsb -- $(YCSB))
	$(if $(BENCH),,$(MAKE) --no-print-directory bench-query bench-operator)

bench-flink: setup ## Compare Nexmark with Flink, installed by pip; takes 20 minutes (BENCH="q4 q7" selects queries, PEER=program another engine)
	cargo bench --locked --bench replayed -- $(BENCH) --plain --peer "$$(realpath "$(or $(PEER),engine/benches/flink/rate)")"

DUCKDB ?= $(CACHE)/duckdb/duckdb_cli/duckdb
bench-query: setup ## Compare queries on files with DuckDB, installed by pip (DUCKDB=path uses yours)
	cargo build --release --locked --bin tiderace
	[ -x "$(DUCKDB)" ] || python3 -m pip install --quiet --target "$(CACHE)/duckdb" duckdb-cli==2.0.1
	worker/benches/beside-duckdb "$(TIDERACE)" "$(DUCKDB)"

bench-cluster: services ## Measure several workers on loopback: scaling, the cost of Raft, recovery, idle load, pauses (CLUSTER="idle pauses" selects; BESIDE=program compares pauses)
	cargo build --release --locked --bin tiderace
	$(if $(if $(CLUSTER),$(filter-out pauses,$(CLUSTER)),all),worker/benches/cluster "$(TIDERACE)" $(filter-out pauses,$(CLUSTER)))
	$(if $(if $(CLUSTER),$(filter pauses,$(CLUSTER)),all),worker/benches/pauses "$(TIDERACE)" $(BESIDE))

bench-state: setup ## Measure the cost of checkpoints, state larger than memory, restores and rescales (STATE="spill restore" selects)
	cargo build --release --locked --bin tiderace
	worker/benches/state "$(TIDERACE)" $(STATE)

bench-storage: setup ## Benchmark storage: YCSB against a plain hash map, log appends, checkpoints (YCSB="--keys 250000 --threads 1")
	cargo bench --locked --bench ycsb -- $(YCSB)
	$(if $(YCSB),,cargo bench --locked --bench checkpoints)

bench-kafka: services ## Measure throughput, CPU and memory with a local Kafka broker (KAFKA="--records 500000")
	cargo build --release --locked --bin tiderace
	engine/connectors/kafka/bench "$(TIDERACE)" $(KAFKA)

bench-lakes: setup ## Measure the Delta and Iceberg sinks, Redis, HTTP lookups and ClickHouse (LAKES="appends upserts" selects)
	cargo build --release --locked --bin tiderace
	e2e/services/lake-tools.sh python engine/connectors/lake/bench.py "$(TIDERACE)" $(LAKES)
	$(if $(LAKES),,engine/connectors/redis/bench "$(TIDERACE)")
	$(if $(LAKES),,engine/connectors/http/bench.py "$(TIDERACE)")
	$(if $(LAKES),,engine/connectors/clickhouse/bench.py "$(TIDERACE)")

bench-databases: setup ## Measure snapshots, logs, many tables and verify, with MySQL and PostgreSQL (BENCH="log verify" selects)
	cargo build --release --locked --bin tiderace
	worker/benches/databases "$(TIDERACE)" $(BENCH)

bench-serving: services ## Measure lookups, readers and Flight SQL beside PostgreSQL, HTTP ingest, and the cost of user functions
	cargo build --release --locked --bin tiderace
	worker/benches/serving "$(TIDERACE)"
	engine/connectors/webhook/bench.py "$(TIDERACE)"
	engine/wasm/bench "$(TIDERACE)"

bench-end-to-end: services ## Compare Nexmark from Kafka with Flink, with checkpoints; takes half an hour (BENCH="json q0 q5" selects)
	cargo build --release --locked --bin tiderace
	worker/benches/end-to-end "$(TIDERACE)" $(BENCH)

bench-tpch: setup ## Compare TPC-H over changing tables with Flink (BENCH="q3 q9 --no-flink --shuffle 1"; BENCH=--help lists the options)
	cargo build --release --locked --bin tiderace
	e2e/services/tpc.sh tpch "$(TIDERACE)" $(BENCH)

bench-latency: services ## Measure latency in process and from Kafka to Kafka (BENCH="filter --mode spinning" selects cases in process)
	cargo bench --locked --bench latency -- $(BENCH)
	$(if $(BENCH),,cargo build --release --locked --bin tiderace)
	$(if $(BENCH),,engine/connectors/kafka/bench-latency "$(TIDERACE)")

bench-expressions: setup ## Compare compiled expressions with the vector kernels
	cargo build --release --locked --bin tiderace
	worker/benches/expressions "$(TIDERACE)"

JOBS ?= 1000
bench-operator: services ## Measure idle jobs, and the operator with 1000 jobs, a real API server and simulated pods (JOBS=100)
	cargo build --release --locked --bin tiderace --bin tiderace-operator --bin tiderace-e2e
	worker/benches/idle "$(TIDERACE)"
	"$(CARGO_TARGET_DIR)/release/tiderace-e2e" bench --jobs $(JOBS)

package: setup ## Build a Debian package and a tarball, and test them in an empty root
	cargo build --release --workspace --locked --bin tiderace --bin kubectl-tiderace
	packages/try "$(CARGO_TARGET_DIR)/release"
	packages/build

# PROGRAMS=FOLDER takes programs that are built already.
DIST = $(or $(PROGRAMS),$(CARGO_TARGET_DIR)/release)
BUILD_DIST = $(if $(PROGRAMS),,cargo build --release --locked --bin tiderace --bin tiderace-operator --bin kubectl-tiderace)

deploy: ## Build the images, push them and install the charts into the current context (REGISTRY=registry.example.com/team)
	@release/deploy --check '$(REGISTRY)'
	@.ci/setup
	$(BUILD_DIST)
	release/deploy '$(REGISTRY)' "$(DIST)" $(HELM_ARGS)

release: setup ## Write images, charts, manifests, the plugin and packages, with checksums (VERSION=1.2.3 sets the version first)
	@release/build --check
	$(if $(filter command,$(origin VERSION)),release/set-version $(VERSION))
	$(BUILD_DIST)
	release/build "$(DIST)" "$(or $(OUT),$(CARGO_TARGET_DIR)/release-files)" $(REGISTRY)

try-install: setup ## Test cargo install with --path and --git; recompiles all dependencies
	CARGO_TARGET_DIR="$(CARGO_TARGET_DIR)/install" packages/try-install --debug

doc: setup rustdoc ## Build the API documentation and, if mdbook is installed, the book
	@if command -v mdbook >/dev/null; then mdbook build docs --dest-dir "$(CACHE)/book" && echo "book: $(CACHE)/book/index.html"; \
	else echo "the book needs mdbook (cargo install mdbook); its pages are plain Markdown, listed in docs/SUMMARY.md"; fi
	@echo "API: $(CARGO_TARGET_DIR)/doc/tiderace_engine/index.html"
