# `make` alone lists the targets. Each is a plain cargo command with a name. Needs GNU make and a POSIX shell.

CARGO ?= cargo
PREFIX ?= /usr/local
DESTDIR ?=
ETCD_NAMES ?=
# Additional options for a target's program: make run ARGS="--log-level debug", make bench ARGS=--quick
ARGS ?=
# The size of the cluster of `make run`, and its first port. Each member takes two ports.
MEMBERS ?= 1
# Not from the environment, where other programs use this name.
PORT = 2379
# With `simulation`, the tests' one build has the deliberate bugs, which only the simulator can switch on. CI sets that.
TEST_FEATURES ?=
# The running time of each fuzz target, in seconds.
FUZZ_SECONDS ?= 60
# The seeds of `make chaos`, both ends included.
SEEDS ?= 1..500
# The architectures and cargo's profile of `make dist`.
ARCHES ?= amd64 arm64
DIST_PROFILE ?= dist
# The commit of `make previous-release`: by default the release that the upgrade tests use.
PREVIOUS ?= $(shell sed -n 's/^build_released \([0-9a-f]*\) .*/\1/p' .ci/oracles | tail -n 1)

# Where cargo leaves the programs.
BUILT = $(or $(CARGO_TARGET_DIR),target)
# Tests that do not run add a line to this file.
export LOCKSTEP_SKIPS ?= $(abspath $(BUILT))/skips
# The simulator has its own target directory. Its compiler flags would cause rebuilds of everything in target/.
SIM_TARGET = $(CURDIR)/target/sim
SIM = $(SIM_TARGET)/release/lockstep-sim
# The simulator of the tests: with the deliberate bugs, but without madsim, so that it shares their dependencies.
INSTRUMENTED_SIM = $(abspath $(BUILT))/debug/instrumented-sim
# Never a single package: cargo would build its dependencies again, with other features.
WORKSPACE = --workspace$(if $(TEST_FEATURES), --features $(TEST_FEATURES))
# Has the programs of `make lab`.
LAB = target/lab
# The etcd of `make gallery`; .ci/oracles builds this one.
ETCD ?= $(or $(LOCKSTEP_ORACLES),$(HOME)/.cache/lockstep-oracles)/3.7.5/etcd
# An etcd that has bugs of the gallery: Debian 12's 3.4.23.
OLD_ETCD ?= /usr/bin/etcd
# The commit is printed with every run, if this is a git repository.
SIM_COMMIT = $(shell git -C "$(CURDIR)" rev-parse --short=12 HEAD 2>/dev/null)

# Builds the tests that cargo's options $(1) select, and prints where they are.
build_tests = mkdir -p "$(BUILT)" && $(CARGO) test $(1) --target-dir "$(BUILT)" --no-run --message-format json-render-diagnostics
TESTS = "$(BUILT)/tests.json"

# Runs those of the built tests that the runner's options $(1) and ARGS select.
define run_tests
	@: >"$(LOCKSTEP_SKIPS)"
	"$(BUILT)/debug/test-runner" --built $(TESTS) --times "$(BUILT)/test-times.tsv" $(1) $(ARGS)
	@[ ! -s "$(LOCKSTEP_SKIPS)" ] || $(MAKE) --no-print-directory skips
endef

.DEFAULT_GOAL := help
# The targets share files, and cargo uses all cores anyway.
.NOTPARALLEL:
.PHONY: help run debug-programs build quick lint test test-all test-rest all-tests soak skips conformance conformance-etcd conformance-full conformance-procedures conformance-kubernetes conformance-applications conformance-restore test-monitoring test-power fmt docs bench bench-breadth bench-control-plane bench-kubernetes bench-values previous-release bench-ageing bench-large bench-neighbours bench-replicas bench-sweep bench-worst bench-streams bench-ops bench-move bench-archive bench-failover lab gallery all-programs sim-build sim-check sim-path sim-for-tests sim-test chaos mutants blind install programs package test-package image test-image dist test-dist test-crates test-helm check-macos proto kubernetes-schema fuzz fuzz-check audit clean

help:
	@awk -F ':.*## ' '/^##@ / { printf "%s%s:\n", gap, substr($$0, 5); gap = "\n" } \
		/^[a-z-]+:.*## / { printf "  %-26s%s\n", $$1, $$2 }' Makefile

##@ Every day

run: debug-programs ## start a member on 127.0.0.1:2379, data in default.etcd (MEMBERS=3: a cluster; PORT=2479)
	@exec "$(BUILT)/debug/lockstep-try" "$(MEMBERS)" "$(PORT)" $(ARGS)

run: override TEST_FEATURES =

# Names of tests or programs in ARGS select among all tests.
ifeq ($(filter-out -%,$(ARGS))$(filter --test=% --tier=%,$(ARGS)),)
test: ## the first tier of tests, which needs no other program (ARGS=api::lock: all tests of that name)
	$(call build_tests,$(WORKSPACE) $(shell sed -n 's/^\[\(.*\)\].*/--test \1/p' tests/runner/tiers.toml)) >$(TESTS)
	$(CARGO) build $(WORKSPACE) --bin test-runner
	$(call run_tests,--tier first)
else
test: test-all
endif

quick: lint ## formatting, clippy, and the tests of core and simulator
	$(CARGO) build --workspace --bin test-runner
	$(call build_tests,--workspace --test tidy --test core-tests --test alone) >$(TESTS)
	$(run_tests)

fmt: ## format the code
	$(CARGO) fmt --all

docs: ## write the generated pages of docs/reference and docs/simulator
	LOCKSTEP_UPDATE_DOCS=1 $(CARGO) test $(WORKSPACE) --test tidy --test it page_is_current

chaos: sim-build ## simulate clusters and single components: make chaos SEEDS=1..500 (ARGS="--save failures")
	$(SIM) swarm --seeds $(SEEDS) $(ARGS)
	LOCKSTEP_ALONE_SEEDS=$(SEEDS) $(CARGO) test $(WORKSPACE) --test alone equals_its_model

build: ## build the fully optimised lockstepd and lockstepctl, in target/release
	$(CARGO) build --release --bin lockstepd --bin lockstepctl

install: all-programs ## install into PREFIX (/usr/local); ETCD_NAMES=1 also links etcd, etcdctl and etcdutl
	dist/install $(BUILT)/dist "$(DESTDIR)$(PREFIX)" lockstep $(if $(filter 1,$(ETCD_NAMES)),etcd)

##@ Checks

lint: ## formatting and clippy
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings

test-all test-rest sim-test: export LOCKSTEP_INSTRUMENTED_SIM ?= $(INSTRUMENTED_SIM)

test-all: all-tests ## all tests, with fixed cases and seeds; those that lack a program of .ci/oracles are skipped
	$(run_tests)

test-rest: all-tests ## the tests that `make test` leaves out
	$(call run_tests,--tier rest)

all-tests: sim-for-tests
	$(call build_tests,$(WORKSPACE)) >$(TESTS)

skips: ## count what has been skipped since the last run of tests began, by reason
	@echo "skipped, by reason ($(LOCKSTEP_SKIPS) names the tests):"
	@cut -f 2 "$(LOCKSTEP_SKIPS)" | sort | uniq -c
	@echo 'To run these, too: `.ci/oracles` installs the missing programs, and `make soak` runs the long tests.'

fuzz: ## run every fuzz target for FUZZ_SECONDS each (needs cargo-fuzz and a nightly toolchain)
	@$(CARGO) fuzz --version >/dev/null 2>&1 || { \
		echo "cargo-fuzz is missing: cargo install cargo-fuzz, and rustup toolchain install nightly" >&2; exit 1; }
	@test -f fuzz/Cargo.toml || { echo "there are no fuzz targets: fuzz/Cargo.toml is missing" >&2; exit 1; }
	set -e; for target in $$($(CARGO) +nightly fuzz list); do \
		$(CARGO) +nightly fuzz run $$target -- -max_total_time=$(FUZZ_SECONDS) -timeout=20 -max_len=65536; \
	done

# `--config` takes the profiles from there. So the dependencies that clippy has checked need not be checked again.
fuzz-check: ## check that the fuzz targets compile
	$(CARGO) check --config Cargo.toml --manifest-path fuzz/Cargo.toml --no-default-features --target-dir "$(BUILT)"

audit: ## look the dependencies up in the RustSec advisory database (needs cargo-deny; ARGS=--offline: in its last copy)
	@$(CARGO) deny --version >/dev/null 2>&1 || { echo "cargo-deny is missing: cargo install cargo-deny" >&2; exit 1; }
	@$(if $(filter --offline,$(ARGS)),true,$(CARGO) deny fetch db) || { \
		echo "the advisory database cannot be fetched: nothing was checked; try again with a network" >&2; exit 1; }
	$(CARGO) deny $(ARGS) check advisories

check-macos: ## type-check server, client and simulator for macOS (needs Rust's target aarch64-apple-darwin)
	CARGO="$(CARGO)" dist/check-macos $(ARGS)

soak: ## all that is long or random, for some hours; the same command resumes it (ARGS="chaos real": these steps)
	MAKE="$(MAKE)" CARGO="$(CARGO)" tests/soak $(ARGS)

##@ Beside etcd, its clients and its applications

# Uses the same build as `make test`. The script installs the libraries; their tool chains must exist.
conformance: debug-programs ## compare lockstepd with etcd 3.7.5 through client libraries, and as Kubernetes uses it (ARGS="--only aetcd")
	python3 tests/conformance/clients/run.py --server $(BUILT)/debug/lockstepd $(ARGS)

conformance-etcd: debug-programs ## run a selection of etcd's own test suite, about a minute (ARGS="--only TestWatch")
	python3 tests/conformance/etcd-suite/run.py --programs $(BUILT)/debug $(ARGS)

conformance-full: ## run all of etcd's own test suite, about 7 minutes (ARGS="--only 'TestLease*'")
	$(MAKE) conformance-etcd ARGS="--all $(ARGS)"

conformance-procedures: debug-programs ## run the recovery procedures of kubeadm, OpenShift and others (ARGS="--twice --pairs 40 --etcd")
	python3 tests/conformance/procedures/run.py --programs $(BUILT)/debug $(ARGS)

# Not a part of CI: it takes about an hour, and first installs and builds programs of Kubernetes with micromamba and Go.
conformance-kubernetes: ## run a real control plane of Kubernetes on lockstepd, and Kubernetes' own tests (ARGS="--only undo")
	$(CARGO) build --workspace --bin lockstepd --bin lockstepctl
	python3 tests/conformance/kubernetes/run.py --server $(BUILT)/debug/lockstepd --client $(BUILT)/debug/lockstepctl $(ARGS)

# Not a part of CI: it installs the applications, which needs Go, Java, Maven and micromamba.
conformance-applications: lab ## compare real applications under faults with etcd 3.7.5, about 35 minutes (ARGS="--only jetcd")
	python3 tests/conformance/applications/run.py --lab $(LAB)/lockstep-lab --server $(LAB)/lockstepd --etcd "$(ETCD)" $(ARGS)

# Not a part of CI: it needs PostgreSQL.
conformance-restore: debug-programs ## restore a cluster twice while Patroni keeps running
	python3 -B tests/conformance/applications/patroni_cluster.py $(BUILT)/debug/lockstepd $(BUILT)/debug/lockstepctl

# Not a part of CI: it needs Debian's Prometheus, which it unpacks beside the real etcds if it is not installed.
test-monitoring: ## load the alert rules and the dashboard into a real Prometheus (ARGS="--etcd DIR": watch etcds)
	$(CARGO) build --workspace --bin lockstepd
	python3 tests/packaging/monitoring/run.py --server $(BUILT)/debug/lockstepd $(ARGS)

# Not a part of CI: it needs root, loop devices and xfsprogs.
test-power: ## cut a member's power 300 times on ext4 and XFS, in some minutes (ARGS="--cuts 20")
	$(CARGO) build --workspace --bin lockstepd
	python3 tests/power/run.py --server $(BUILT)/debug/lockstepd $(ARGS)

##@ The simulator

# --config adds to the rustflags of the user's cargo configuration. RUSTFLAGS, if set, would replace both.
on_madsim = $${RUSTFLAGS:+env "RUSTFLAGS=$$RUSTFLAGS --cfg madsim"} $(CARGO) --config 'build.rustflags=["--cfg","madsim"]' \
	$(1) --target-dir "$(SIM_TARGET)"

sim-build: ## build the simulator (release, with madsim; includes deliberate bugs, switched off)
	LOCKSTEP_COMMIT="$(SIM_COMMIT)" $(call on_madsim,build) --release -p lockstep-sim --bin lockstep-sim --features simulation

sim-check: ## type-check the simulator's use of madsim, which only `make chaos` builds
	$(call on_madsim,check) -p lockstep-madsim-check

# The next build of the tests puts the plain simulator back.
sim-for-tests:
	$(CARGO) build --workspace --bin lockstep-sim --features simulation
	install "$(BUILT)/debug/lockstep-sim" "$(INSTRUMENTED_SIM)"

sim-path: ## print where sim-build puts the simulator
	@echo "$(SIM)"

sim-test: sim-for-tests ## the simulator's part of `make test-all`: fixed seeds, determinism, some deliberate bugs
	$(CARGO) build --workspace --bin test-runner
	$(call build_tests,--workspace --test instrumented) >$(TESTS)
	$(run_tests)

lab: sim-build ## put lockstep-sim, its part for real members, and lockstepd into target/lab
	$(CARGO) build --release --bin lockstepd
	$(CARGO) build --release -p lockstep-lab
	mkdir -p $(LAB)
	install $(SIM) $(BUILT)/release/lockstepd $(BUILT)/release/lockstep-lab $(LAB)
	ln -sf ../../lab/lockstep-lab "$(SIM_TARGET)/release"

gallery: lab ## play docs/gallery on the simulator, lockstepd, ETCD and OLD_ETCD, and time the mutants; half an hour
	$(LAB)/lockstep-sim real --gallery docs/gallery --jobs 3 --server $(LAB)/lockstepd --server "$(ETCD)" --old-server "$(OLD_ETCD)"
	$(LAB)/lockstep-sim gallery docs/gallery
	$(LAB)/lockstep-sim hunt >docs/simulator/hunt.md || [ $$? = 1 ]

mutants: sim-build ## check that the simulator finds every deliberate bug, within 40 minutes (ARGS="--id ack-before-fsync")
	$(SIM) mutants $(ARGS)

blind: ## measure how many mechanical mutants the plain swarm finds, about 20 minutes (ARGS="--sample 2")
	$(CARGO) run -p lockstep-blind -- --folder "$(BUILT)/blind" $(ARGS)

##@ Benchmarks

bench: programs ## compare with etcd 3.7.5 on this disk, about 40 minutes (ARGS=--quick: one; ARGS="--only put,100,1")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench compare $(ARGS)

bench-breadth: programs ## compare every feature through every interface, about ten minutes (ARGS="--only v2")
	$(CARGO) build --profile dist --example embed
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench breadth $(ARGS)

bench-control-plane: programs ## compare with TLS, 180 watches, 2 and 64 cores, about 11 minutes (ARGS="--only idle")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench control-plane $(ARGS)

bench-kubernetes: programs ## compare under the requests of Kubernetes, about 35 minutes (ARGS="--only costs-1": two)
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench kubernetes $(ARGS)

bench-values: programs ## compare the cost of real objects, about three minutes (ARGS="--only pods,pages"; ARGS=--tenfold)
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench values $(ARGS)

bench-ageing: programs ## compare memory and upkeep with ten million keys, about six minutes (ARGS="--only churn")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench ageing $(ARGS)

bench-large: programs ## upkeep of 20 GB on three members with slow disks, as root, about an hour (ARGS="--gigabytes 1")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench large $(ARGS)

bench-neighbours: programs ## compare a light client beside heavy ones, about 15 minutes (ARGS="--only light-1": three)
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench neighbours $(ARGS)

bench-replicas: programs ## what replicas save and cost the voters, and a site's loss, about eight minutes (ARGS="--only loss")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench replicas $(ARGS)

bench-sweep: programs ## compare latency and CPU at equal rates, with a plot, about seven minutes (ARGS="--fsync 0")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench sweep $(ARGS)

bench-worst: programs ## search for the requests that hold up other clients most, about five minutes (ARGS="--keys 20000")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench worst $(ARGS)

bench-streams: programs ## compare many watchers, and keep-alives, about four minutes (ARGS="--only keep-alive")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench streams $(ARGS)

bench-ops: programs ## compare snapshots, restarts, defragmentation, disk space, about 40 minutes (ARGS=--quick: three)
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench ops $(ARGS)

bench-move: programs ## move a cluster of 2 GB from etcd to lockstepd under load, about 35 minutes (ARGS="--megabytes 100")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench move $(ARGS)

bench-archive: programs ## the archive's lost time, restore, undo and cost, about 15 minutes (ARGS="--only loss")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench archive $(ARGS)

bench-failover: programs ## compare what clients notice of a lost leader or link, about 14 minutes (ARGS="--only kill")
	$(CARGO) build --release -p lockstep-bench
	$(BUILT)/release/lockstep-bench failover $(ARGS)

# With that release's own profile and dependencies. `tar -m` dates the files now, so that cargo notices another commit.
previous-release: ## build the last release, for a benchmark's ARGS="--previous target/previous/dist/lockstepd"
	rm -rf target/previous/source && mkdir -p target/previous/source
	git archive -o target/previous/source.tar $(PREVIOUS)
	tar -xmf target/previous/source.tar -C target/previous/source
	$(CARGO) build --locked --profile dist --manifest-path target/previous/source/Cargo.toml \
		--target-dir target/previous --bin lockstepd --bin lockstepctl --example embed

##@ Packages and images

# The programs that are installed and benchmarked: see the profile in Cargo.toml.
programs:
	$(CARGO) build --profile dist --bin lockstepd --bin lockstepctl

# The simulator and its part for real members have builds of their own, so that the server gets neither the deliberate
# bugs nor the feature `simulated`.
all-programs: sim-build programs
	$(CARGO) build --profile dist -p lockstep-lab
	install $(SIM) $(BUILT)/dist

image: programs ## write a container image to target/lockstep-image.tar (ARGS="--tag registry.example.com/lockstep:1.0")
	dist/image/build --programs $(BUILT)/dist $(ARGS)

test-image: ## run the file system of `make image` under chroot as kubeadm's etcd (needs root)
	tests/packaging/image/run.py $(ARGS)

package: all-programs ## build Debian packages in target/package (needs dpkg-dev)
	dist/debian/build --programs $(BUILT)/dist $(ARGS)

# Not a part of CI: it needs root, debootstrap and systemd-nspawn.
test-package: ## install the Debian packages in a container with a clean Debian, upgrade and remove them
	$(CARGO) build --workspace --bin lockstepd --bin lockstepctl
	tests/packaging/package/run.sh --programs $(BUILT)/debug $(ARGS)

# The programs for this machine are always built: they print the manual pages of all packages.
dist: ## write archives, packages and images with checksums to target/download (ARCHES=amd64, DIST_PROFILE=dev)
	for arch in $(sort $(ARCHES) $(shell dpkg --print-architecture)); do \
		CARGO="$(CARGO)" dist/programs --profile $(DIST_PROFILE) --out "$(BUILT)/programs" $$arch || exit; \
	done
	dist/release --programs "$(BUILT)/programs" --out "$(BUILT)/download" $(ARGS) $(ARCHES)

# Not a part of CI: it needs root, and qemu-user for the other architecture.
test-dist: ## check what `make dist` has written, and run its programs
	tests/packaging/dist/run.py "$(BUILT)/download" $(ARGS)

# Not a part of CI: it builds everything once more.
test-crates: debug-programs ## pack the crates, and install and use them outside the checkout (ARGS="--folder DIR": keep the build)
	CARGO="$(CARGO)" tests/packaging/crates/run.py --server "$(BUILT)/debug/lockstepd" $(ARGS)

# Not a part of CI: it needs root, and the programs of Helm and Kubernetes.
test-helm: debug-programs ## install the chart into a real control plane, and delete, scale and upgrade its pods
	dist/image/build --programs "$(BUILT)/debug" --output "$(BUILT)/helm-image.tar"
	tests/helm/run.py --programs target/k8s/bin --image "$(BUILT)/helm-image.tar" $(ARGS)

##@ Other

debug-programs:
	$(CARGO) build $(WORKSPACE) --bin lockstepd --bin lockstepctl --bin lockstep-try

proto: ## generate proto/src/generated from proto/protos
	$(CARGO) run --release --manifest-path proto/gen/Cargo.toml --target-dir target/proto-gen

# The releases of Kubernetes' Go modules whose kinds and fields `lockstepctl` knows, the newest first.
KUBERNETES = 0.38.0 0.37.0 0.36.2 0.35.0 0.34.3 0.33.0 0.32.0 0.31.0 0.30.0 0.28.0 0.26.0 0.24.0 0.21.0
kubernetes-schema: ## generate the table by which lockstepctl decodes Kubernetes' objects (needs Go)
	GOTOOLCHAIN=auto go run -C proto/kubernetes . $(KUBERNETES:%=v%) >src/ctl/kubernetes/schema.new
	mv src/ctl/kubernetes/schema.new src/ctl/kubernetes/schema.txt

clean: ## remove the output of builds and benchmarks
	$(CARGO) clean
