# Needs Rust, make and git; `make setup` sees to the rest. CARGO_TARGET_DIR, ROCKSDB_LIB_DIR and CI are honoured.

.DEFAULT_GOAL := help
# The targets share one build folder.
.NOTPARALLEL:
.PHONY: help setup setup-servers check test test-operations test-area test-installation test-all demo servers soak bench bench-page pictures deny new-scenario package

help: ## Show this list
	@echo 'make TARGET, where TARGET is one of'
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-18s %s\n", $$1, $$2 }' Makefile

setup: ## Install what is missing; afterwards cargo and editors work as usual
	@scripts/setup.sh

# While cargo compiles, the servers are downloaded.
setup-servers:
	@scripts/setup.sh servers

check: setup ## Check format and lints of one crate, and run its tests: make check CRATE=notifier
	@scripts/check.sh $(CRATE)

test: ## Check Rust's format and lints, run the unit tests, and test the guarantees on real Kafka
	@scripts/test.sh

test-operations: ## Run the other linters, count instructions, and test the page, monitors, snapshots, services, the watchdog and the installation
	@scripts/test.sh operations

test-area: ## Run all tests of one area, as its job in CI does: make test-area AREA=failover
	@scripts/test.sh area $(AREA)

test-installation: ## Install in Docker, upgrade, fill the disk and cut the power; needs root (TESTS="-k upgrade" for a part)
	@cd tests/installation && python3 -B -m unittest -v $(TESTS)

test-all: ## Run every test, with random faults; needs more packages
	@scripts/test.sh all

demo: setup-servers ## Start real servers and the services, and watch an attack being voted on and mailed
	@scripts/demo.sh

servers: setup-servers ## Start Kafka and a schema registry, and open a shell in which all programs find them
	@scripts/servers.sh

new-scenario: setup ## Create a scenario of your own that works at once: make new-scenario NAME=cache-poisoning
	@scripts/new-scenario.sh "$(NAME)" $(if $(FOLDER),"$(patsubst ~/%,$(HOME)/%,$(FOLDER))")

soak: setup-servers ## Break a cluster on purpose and check every record (SOAK_ARGS="--minutes 10 --seed 7"; --chain for mail and pager)
	@scripts/soak.sh $(SOAK_ARGS)

bench: ## Measure beside Kafka Streams, in under two hours (BENCH_ARGS="--only drain --rounds 3" for a part)
	@scripts/bench.sh $(BENCH_ARGS)

bench-page: setup-servers ## Measure the web page during an hour of storm (MINUTES=1 is quicker)
	@scripts/page-storm.sh $(MINUTES)

pictures: setup-servers ## Take the manual's pictures of the web page again
	@scripts/page-pictures.sh

package: ## Make Debian packages in target/debian (PROGRAMS=FOLDER takes programs that are already built)
	@scripts/package.sh $(if $(PROGRAMS),"$(PROGRAMS)")

deny: ## Check licences, advisories and sources of all dependencies (needs cargo-deny)
	@command -v cargo-deny >/dev/null || { echo 'cargo-deny is missing: cargo install cargo-deny --locked (some minutes)' >&2; exit 1; }
	@cargo deny --all-features check
