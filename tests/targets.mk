# The targets that run tests and benchmarks. Each builds what it needs, and calls a script. The Makefile includes them.

# The libraries that stand in for bad disks and clocks come before the sanitizer's own.
SAN_ENV_asan := ASAN_OPTIONS=detect_stack_use_after_return=1:verify_asan_link_order=0 UBSAN_OPTIONS=print_stacktrace=1
SAN_ENV_tsan := TSAN_OPTIONS=ignore_noninstrumented_modules=1:second_deadlock_stack=1:suppressions=$(CURDIR)/tests/tsan.supp
SAN_ENV      := $(SAN_ENV_$(VARIANT))
TEST_ARG      = $(if $(TEST),'$(TEST)')

.PHONY: test unit-test cluster-test clients-test apps-test redis-test slow-test backup-test readme-test monitoring-test header-test check asan tsan
test: ## install missing packages, build, and run the tests for each commit
	@scripts/deps.sh --test
	@$(call first_build,$(DAEMON),Seshat,3 to 4 minutes)
	@$(call first_build,$(CORE_BIN),and running the tests,3 to 4 minutes)
	@$(MAKE) quick-test

# Each word is a process, and all run side by side. Tests that fork have their own, because forking is not safe once
# other tests have started threads. TSan does without the simulator and the long tests of Raft and
# commands, which have only one thread.
CORE_RUNS  := $(CORE_BIN):[store]~[long]~[waits] $(CORE_BIN):~[store]~[long]~[waits]~[.]
LONG_RUNS  := $(UNIT_BIN):[waits] $(UNIT_BIN):[forks] $(UNIT_BIN):~[waits]~[forks]~[.] $(CORE_BIN):[waits]~[long] \
                $(CORE_BIN):[long][crash] $(CORE_BIN):[long][store]~[crash] \
                $(if $(filter tsan,$(VARIANT)),,$(CORE_BIN):[long]~[store]~[crash]) $(SIM_BIN) $(IO_BIN)
# $(call run_tests,<runs>): with TEST, each of their programs runs these tests instead.
programs_of = $(sort $(foreach run,$(1),$(firstword $(subst :, ,$(run)))))
run_tests   = $(CLUSTER_ENV) $(PYTHON) -B tests/unit/run \
                $(if $(TEST),$(foreach program,$(call programs_of,$(1)),$(program):$(TEST_ARG)),$(1:%='%'))

.PHONY: core-test quick-test long-unit-test
core-test: $(CORE_BIN)
	@$(call run_tests,$(CORE_RUNS))

quick-test: $(CORE_BIN) $(CRASH_BIN) all
	@$(call run_tests,$(CORE_RUNS) $(CRASH_BIN):[quick])

long-unit-test: $(SIM_BIN) $(UNIT_BIN) $(CORE_BIN) $(IO_BIN)
	@$(call run_tests,$(LONG_RUNS))

unit-test: $(SIM_BIN) $(UNIT_BIN) $(CORE_BIN) $(IO_BIN) ## all unit tests, and fixed seeds of the simulator
	@$(call run_tests,$(CORE_RUNS) $(LONG_RUNS))

.PHONY: portable-test
portable-test: ## build and test on Debian 12 and 13, with the newest libraries, and for ARM64
	@[ $$(id -u) = 0 ] && command -v debootstrap >/dev/null && command -v micromamba >/dev/null || { \
	  echo "make portable-test needs root, debootstrap and micromamba" >&2; exit 1; }
	@scripts/fresh-machine --release 12 --only run,test,check
	@scripts/fresh-machine --release 13 --only run,test,check
	@scripts/newest-libraries
	@scripts/arm64-test

test/%: $(B)/one/%_test
	@$(SAN_ENV) $(EMULATOR) $< $(TEST_ARG)

CLUSTER_ENV = $(SAN_ENV) SESHAT_BIN=$(CURDIR)/$(DAEMON) SESHAT_SHIMS=$(CURDIR)/$(B)

cluster-test: $(DAEMON) $(CLUSTER_BIN) $(SHIMS) ## tests with real processes: kill -9, partitions, slow disks
	@$(CLUSTER_ENV) $(PYTHON) -B tests/cluster/run $(CLUSTER_BIN) $(TEST_ARG)

# The two parts of cluster-test, for `make check`.
.PHONY: cluster-alone cluster-others
cluster-alone:
	@$(MAKE) cluster-test TEST='[alone]~[.]'
cluster-others:
	@$(MAKE) cluster-test TEST='~[alone]~[quick]~[.]'

.PHONY: chaos soak
chaos: $(DAEMON) $(CLUSTER_BIN) $(SHIMS) ## all kinds of faults with real processes, CHAOS_SECONDS=300
	@CHAOS_SECONDS=$${CHAOS_SECONDS:-300} $(CLUSTER_ENV) $(CLUSTER_BIN) $(or $(TEST_ARG),'[chaos]')

soak: $(DAEMON) $(CLUSTER_BIN) ## three runs of SOAK_SECONDS=3600: shards with SQL, and aging with 1 and 12 shards
	@SOAK_CSV=$${SOAK_CSV:-build/soak.csv} $(CLUSTER_ENV) $(CLUSTER_BIN) '[.soak]'
	@$(MAKE) aging-test ARGS=long

.PHONY: aging-test
aging-test: all ## let data grow, expire and fill small disks; ARGS=--help
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/aging/run $(ARGS)

# The last release is built from this repository's history, once; or SESHAT_LAST_RELEASE=FILE is its program.
LAST_RELEASE        := 23427153
SESHAT_LAST_RELEASE ?= $(CURDIR)/build/releases/$(LAST_RELEASE)/seshat

$(CURDIR)/build/releases/%/seshat:
	@scripts/build-commit $* $@

.PHONY: upgrade-test
upgrade-test: $(DAEMON) $(CLUSTER_BIN) $(SESHAT_LAST_RELEASE) ## upgrade clusters of the last release under load
	@SESHAT_LAST_RELEASE=$(SESHAT_LAST_RELEASE) $(CLUSTER_ENV) $(CLUSTER_BIN) $(or $(TEST_ARG),'[.upgrade]')
	@$(if $(TEST),,SESHAT_LAST_RELEASE=$(SESHAT_LAST_RELEASE) $(CLUSTER_ENV) $(PYTHON) -B tests/sql/run upgrade)

# SESHAT_BIN=FILE measures a daemon that was built elsewhere.
BENCHMARKS := bench bench-scale bench-large bench-commands bench-shards bench-growth bench-move bench-sql bench-monitoring
.PHONY: $(BENCHMARKS)
bench: ## compare the speed with Redis and etcd; QUICK=1 for a short run
bench-scale: ## measure more keys, larger values, more clients and nodes; QUICK=1
bench-large: ## measure a node whose data is ten times as large as its memory; ARGS=--help
bench-commands: ## compare commands for collections and scripts with SET and GET
bench-shards: ## compare 12 shards with one
bench-growth: ## measure 3, 6 and 9 nodes that each get the same CPU time; needs root
bench-move: ## measure a move of slots under load, beside Valkey 9, and MSET over two shards
bench-sql: ## compare SQL with PostgreSQL's own replication, and with Patroni
bench-monitoring: ## measure what metrics, traces, live events and backups cost
$(BENCHMARKS):
	@scripts/deps.sh --build-only
	@$(MAKE) $(if $(SESHAT_BIN),,all) $(B)/bench_load
	@QUICK=$(QUICK) BENCH_LOAD=$(CURDIR)/$(B)/bench_load $(PYTHON) -B scripts/$@ $(ARGS)

# ARGS=--profile says where the instructions go, ARGS=--update takes what is counted now as the budget.
.PHONY: budget
budget: $(BUDGET_BIN) all ## check the instructions, allocations, system calls and messages of a request
	@BUDGET_BIN=$(CURDIR)/$(BUDGET_BIN) scripts/budget $(ARGS)

clients-test: all ## test Redis' tools and common client libraries
	@SESHAT_BIN=$(CURDIR)/seshat PYTHON=$(PYTHON) tests/clients/run

redis-test: all ## compare replies with Redis; ARGS='random --seed 7 --count 100000'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/redis/run $(ARGS)

# Not a part of `make check`: it needs PHP, Ruby and many packages.
apps-test: $(if $(SESHAT_BIN),,all) ## run 25 applications that use Redis; ARGS='--list', ARGS=--against-redis
	@scripts/deps.sh --with-apps
	@SESHAT_BIN=$(or $(SESHAT_BIN),$(CURDIR)/seshat) /usr/bin/python3 -B tests/apps/run $(ARGS)

.PHONY: shards-test
shards-test: all ## compare cluster clients with Redis Cluster, and run them while nodes die, join and leave
	@scripts/deps.sh --with-apps
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/shards/run $(ARGS)

.PHONY: moves-test
moves-test: all ## move keys between shards, and run commands over several; ARGS=NAME for one case
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/shards/moves.py $(ARGS)

.PHONY: sql-test
sql-test: all ## test SQL with real servers; ARGS=clients, ARGS='bank --seconds 1200'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/sql/run $(ARGS)

slow-test: all ## check that slow scripts and commands hurt no other client; ARGS='--seconds 60'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/slow/run $(ARGS)

backup-test: all ## back up and restore 10 GB; ARGS='--gb 1 --nodes 1'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/backup/run $(ARGS)

readme-test: all ## run the commands of the README and of the guides, and check their output
	@$(PYTHON) -B tests/readme/run $(ARGS)

monitoring-test: all ## monitor three nodes with Prometheus, and check dashboard and alerts
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/monitoring/run $(ARGS)

# The tests need node. With Chromium, they also look at the page and keep screenshots in build/page.
.PHONY: page-test
page-test: all $(RAFT_PAGE).html ## test the page that shows Raft at work
	@if command -v node >/dev/null; then node tests/page/run.mjs $(ARGS); \
	else echo "there is no node: run \`scripts/deps.sh --with-node\`"; echo "0 passed, 0 failed, 1 skipped"; fi

# Lessons need only a compiler, so nothing else is built for them.
.PHONY: lesson exercise slides learn-links learn-test
lesson: ## play a lesson of docs/learn: N=1 to 10, or SCENE=FILE; REAL=yes with real nodes
	@CXX='$(CXX)' scripts/learn/lesson $(or $(SCENE),$(N)) $(if $(REAL),--real)

exercise: ## write a part of Raft, and let the lab judge it: N=vote, append, commit or lease
	@CXX='$(CXX)' $(PYTHON) -B scripts/learn/exercise $(N)

slides: ## make slides for teachers from the scenes, in build/learn/slides.html
	@CXX='$(CXX)' $(PYTHON) -B scripts/learn/slides

learn-links: ## update the line numbers in the links of docs/learn
	@$(PYTHON) -B scripts/learn/links --update

learn-test: all ## run the commands of docs/learn, and check their output and the links
	@CXX='$(CXX)' $(PYTHON) -B tests/learn/run

.PHONY: sim sim-mutants
sim: $(B)/sim ## simulate random clusters for SIM_SECONDS=600
	@SIM_BIN=$(CURDIR)/$(B)/sim scripts/sim

.PHONY: sim-sql
sim-sql: $(B)/sim_sql ## simulate SQL with SEEDS=5000 seeds, and check that its deliberate bugs are found
	@$(B)/sim_sql $(or $(SEED),$$RANDOM$$RANDOM) $(or $(SEEDS),5000)
	@$(PYTHON) -B tests/sim/sql/find-mutants --plain=$(B)/sim_sql --cxx='$(CXX) $(CXX_COMMON) $(SEPARATE) -O1' \
	  --link='$(COMMANDS_O) $(CORE_LIBS) -pthread $(LDLIBS)' $(ARGS)

# SEED=7,8 compares two runs. FROM and SECONDS choose a part of the run, ALL_GROUPS=1 shows all Raft groups.
.PHONY: sim-show
sim-show: ## write a page that shows one simulated run: SEED=7
	@scripts/deps.sh --build-only
	@$(call first_build,$(B)/sim,the simulator,1 to 2 minutes)
	@$(MAKE) $(B)/sim
	@SIM_BIN=$(CURDIR)/$(B)/sim scripts/sim --show "$(or $(SEED),7)" $(if $(FROM),--from $(FROM)) \
	  $(if $(SECONDS),--seconds $(SECONDS)) $(if $(ALL_GROUPS),--all-groups)

sim-mutants: $(GEN_HDRS) ## check that the simulator finds deliberate bugs; ARGS='NAME --repeat 10'
	@scripts/sim-mutants --cxx='$(CXX)' --cxxflags='$(DEFINES) $(LUA_CFLAGS) $(NANOPB_CFLAGS) $(CPPFLAGS) $(CXXFLAGS)' \
	  --ldflags='$(LDFLAGS) $(CORE_LIBS) $(LDLIBS)' $(ARGS)

# The objects of VARIANT=fuzz are in build/fuzz-clang; what the runs find and keep is in build/fuzz.
define FUZZ_PROBE
extern "C" int LLVMFuzzerTestOneInput(const unsigned char*, unsigned long) { return 0; }
endef
export FUZZ_PROBE

.PHONY: fuzz fuzz-binary
fuzz: ## random input for each parser for FUZZ_SECONDS=60; FUZZ=name selects one
	@mkdir -p build/fuzz
	@printf '%s\n' "$$FUZZ_PROBE" | $(or $(CLANGXX),false) -fsanitize=fuzzer,address,undefined \
	  -x c++ - -o build/fuzz/probe 2>build/fuzz/probe.log || { \
	  echo "fuzzing needs clang with its libFuzzer (clang, libclang-rt-dev): run \`make deps\`" >&2; exit 1; }
	@$(MAKE) VARIANT=fuzz CXX=$(CLANGXX) fuzz-binary
	@FUZZ_BIN=build/fuzz-clang/fuzz FUZZ_SECONDS=$(FUZZ_SECONDS) scripts/fuzz $(FUZZ)
	@$(if $(FUZZ),,$(MAKE) fuzz-replies ARGS=--seconds=$(FUZZ_SECONDS))
	@$(if $(FUZZ),,$(MAKE) fuzz-steps ARGS=--seconds=$(FUZZ_SECONDS))

.PHONY: fuzz-replies fuzz-steps
fuzz-replies: ## send random commands and scripts to real nodes; ARGS=--seconds=60
fuzz-steps: ## search for the write with the most time for each counted step; ARGS=--seconds=60
fuzz-replies fuzz-steps: fuzz-%: all
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/fuzz/nodes/run $* $(or $(ARGS),--seconds=4 --seed=1)

fuzz-binary: $(B)/fuzz

asan: ## unit tests and simulator with AddressSanitizer and UndefinedBehaviorSanitizer
	@$(MAKE) VARIANT=asan unit-test

tsan: ## unit tests with ThreadSanitizer
	@$(MAKE) VARIANT=tsan unit-test

# ---- Everything CI checks ------------------------------------------------------------------------

CHECK_STAGES := deps build-first budget cluster-alone cluster-others moves-test aging-test clients-test redis-test sql-test \
                  fuzz-replies readme-test learn-test install-test monitoring-test page-test lint long-unit-test

.PHONY: build-first
# The last object keeps the second processor busy.
build-first: $(CLUSTER_BIN) $(BUDGET_BIN) $(SHIMS) all $(PORTABLE_O)

.PHONY: check-rest
check: CHECK_STAGES := test $(CHECK_STAGES)
check: ## everything that CI runs: build, lint and all tests
check-rest: ## the same without `make test`
check check-rest:
	@MAKE='$(MAKE)' scripts/check $(CHECK_STAGES)
