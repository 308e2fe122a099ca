# The targets that run tests and benchmarks. Each builds what it needs, and calls pytest or a script. The Makefile
# includes them, and tests/README.md explains them.

# The libraries that stand in for bad disks and clocks come before the sanitizer's own.
SAN_ENV_asan := ASAN_OPTIONS=detect_stack_use_after_return=1:verify_asan_link_order=0 UBSAN_OPTIONS=print_stacktrace=1
SAN_ENV_tsan := TSAN_OPTIONS=ignore_noninstrumented_modules=1:second_deadlock_stack=1:suppressions=$(CURDIR)/tests/tsan.supp
SAN_ENV_coverage := LLVM_PROFILE_FILE=$(CURDIR)/build/coverage/%c%m.profraw
SAN_ENV      := $(SAN_ENV_$(VARIANT))
TEST_ARG      = $(if $(TEST),'$(TEST)')
TEST_ENV      = $(SAN_ENV) SESHAT_BIN=$(abspath $(or $(SESHAT_BIN),$(DAEMON))) SESHAT_BUILD=$(B) SESHAT_SHIMS=$(CURDIR)/$(B)

# Two workers for each core: one for a busy test, and one for a test that waits (tests/support/cores.py).
PYTEST = $(TEST_ENV) CXX='$(CXX)' $(PYTHON) -B -m pytest -c tests/pytest.ini --junitxml=build/results/$@.xml $(if $(TEST),--catch='$(TEST)')
WORKERS := $(shell echo $$((2 * $${JOBS:-$$(getconf _NPROCESSORS_ONLN)})))
# $(call short_tests,<paths>) runs them in parallel. long_tests runs one at a time, and shows its output.
short_tests = $(PYTEST) -q -n $(WORKERS) -m 'not long' $(1) $(ARGS)
long_tests  = $(PYTEST) -sv -m long $(1) $(ARGS)
# $(call of_programs,<files>): the paths of the tests in these Catch2 programs.
of_programs = $(patsubst $(B)/%_tests,tests/catch2_test.py::test_%,$(filter %_tests,$(1)))

.PHONY: test core-test quick-test unit-test cluster-test check asan tsan
test: ## install missing packages, build, and run the tests for each commit
	@scripts/deps.sh --test
	@$(call first_build,$(DAEMON),Seshat,2 to 4 minutes)
	@$(call first_build,$(CORE_BIN),and running the tests,2 to 4 minutes)
	@$(MAKE) quick-test

core-test quick-test: MARKS := $(if $(TEST),,-m quick)
core-test: $(CORE_BIN)
quick-test: $(CORE_BIN) $(CRASH_BIN) all
unit-test: $(SIM_BIN) $(CORE_BIN) $(UNIT_BIN) $(IO_BIN)
cluster-test: $(DAEMON) $(CLUSTER_BIN) $(SHIMS)
core-test quick-test unit-test cluster-test:
	@$(call short_tests,$(call of_programs,$^) $(MARKS))

.PHONY: portable-test
portable-test:
	@[ $$(id -u) = 0 ] && command -v debootstrap >/dev/null && command -v micromamba >/dev/null || { \
	  echo "make portable-test needs root, debootstrap and micromamba" >&2; exit 1; }
	@scripts/fresh-machine --release 12 --only run,test,check
	@scripts/fresh-machine --release 13 --only run,test,check
	@scripts/newest-libraries
	@scripts/arm64-test

test/%: $(B)/one/%_test
	@$(SAN_ENV) $(EMULATOR) $< $(TEST_ARG)

.PHONY: chaos soak
chaos: $(DAEMON) $(CLUSTER_BIN) $(SHIMS)
	@CHAOS_SECONDS=$${CHAOS_SECONDS:-300} $(TEST_ENV) $(CLUSTER_BIN) $(or $(TEST_ARG),'[chaos]')

soak: $(DAEMON) $(CLUSTER_BIN)
	@SOAK_CSV=$${SOAK_CSV:-build/soak.csv} $(TEST_ENV) $(CLUSTER_BIN) '[.soak]'
	@$(MAKE) aging-test LONG=1

# The last release: the commit before the major or minor number rose. It is built from this repository's history, once;
# or SESHAT_LAST_RELEASE=FILE is its program.
LAST_RELEASE        := $(if $(filter upgrade-test,$(MAKECMDGOALS)),$(shell \
                         git log -1 --format=%p -G'define SESHAT_VERSION_M[AI]' -- include/seshat/version.hpp))
SESHAT_LAST_RELEASE ?= $(CURDIR)/build/releases/$(LAST_RELEASE)/seshat

$(CURDIR)/build/releases/%/seshat:
	@scripts/build-commit $* $@

.PHONY: upgrade-test
upgrade-test: $(DAEMON) $(CLUSTER_BIN) $(SESHAT_LAST_RELEASE)
	@SESHAT_LAST_RELEASE=$(SESHAT_LAST_RELEASE) $(TEST_ENV) $(CLUSTER_BIN) $(or $(TEST_ARG),'[.upgrade]')
	@$(if $(TEST),,SESHAT_LAST_RELEASE=$(SESHAT_LAST_RELEASE) $(call long_tests,tests/compat tests/sql/releases_test.py tests/security))

# SESHAT_BIN=FILE measures a daemon that was built elsewhere.
.PHONY: bench
bench: ## compare the speed with Redis and etcd; QUICK=1 for a short run; `scripts/bench --help` lists others
	@scripts/deps.sh $(if $(filter sql,$(NAME)),--check,--run)
	@$(MAKE) $(if $(SESHAT_BIN),,all) $(B)/bench_load
	@QUICK=$(QUICK) BENCH_LOAD=$(CURDIR)/$(B)/bench_load $(PYTHON) -B scripts/bench $(if $(filter command%,$(origin NAME)),$(NAME)) $(ARGS)

.PHONY: budget
budget: $(BUDGET_BIN) all
	@$(PYTEST) -sq -m 'not long' tests/budget $(ARGS)

# `make x-test` runs the tests of the folder x that are in `make check`, and with LONG=1 the others.
SHORT_SUITES := add_ons aging backup caches clients compat feed fuzz hosts install learn monitoring order page readme redis security service shards sql
LONG_SUITES  := apps slow
IS_LONG       = $(filter-out 0 no,$(LONG))
SUITE_TESTS  := $(SHORT_SUITES:%=%-test) $(LONG_SUITES:%=%-test)
.PHONY: $(SUITE_TESTS) app-packages
slow-test: LONG := 1
apps-test: MARKS = -m long $(patsubst %,--ignore=tests/apps/%_test.py,$(if $(IS_LONG),apps,large budgets))
$(SUITE_TESTS): %-test: $(if $(SESHAT_BIN),,all)
	$(if $(TEST),$(error TEST selects tests in C++; here, use ARGS='-k NAME'))
	@$(call $(if $(IS_LONG),long_tests,short_tests),tests/$* $(MARKS))

aging-test clients-test feed-test security-test: $(SHIMS)
hosts-test: $(B)/relay $(SHIMS) $(if $(IS_LONG),$(B)/bench_load $(CLUSTER_BIN))
service-test: $(B)/relay
add_ons-test: $(EXAMPLES)
page-test: $(RAFT_PAGE).html
apps-test $(if $(IS_LONG),shards-test hosts-test order-test): app-packages
app-packages:
	@scripts/deps.sh --with-apps

# Lessons need only a compiler, so nothing else is built for them.
.PHONY: lesson exercise slides learn-links
lesson: ## play a lesson of docs/learn: N=1 to 10, or SCENE=FILE; REAL=yes with real nodes
	@CXX='$(CXX)' scripts/learn/lesson $(or $(SCENE),$(N)) $(if $(REAL),--real)

exercise:
	@CXX='$(CXX)' $(PYTHON) -B scripts/learn/exercise $(N)

slides:
	@CXX='$(CXX)' $(PYTHON) -B scripts/learn/slides

learn-links:
	@$(PYTHON) -B scripts/learn/links --update

.PHONY: sim sim-mutants
sim: $(B)/sim ## simulate random clusters for SIM_SECONDS=600
	@SIM_BIN=$(CURDIR)/$(B)/sim scripts/sim

.PHONY: sim-sql
sim-sql: $(B)/sim_sql
	@$(B)/sim_sql $(or $(SEED),$$RANDOM$$RANDOM) $(or $(SEEDS),5000)
	@$(PYTHON) -B tests/sim/sql/find-mutants --plain=$(B)/sim_sql --cxx='$(CXX) $(CXX_COMMON) $(SEPARATE) -O1' \
	  --link='$(COMMANDS_O) $(CORE_LIBS) -pthread $(LDLIBS)' $(ARGS)

# SEED=7,8 compares two runs. FROM and SECONDS choose a part of the run, ALL_GROUPS=1 shows all Raft groups.
.PHONY: sim-show
sim-show:
	@scripts/deps.sh --build-only
	@$(call first_build,$(B)/sim,the simulator,2 to 4 minutes)
	@$(MAKE) $(B)/sim
	@SIM_BIN=$(CURDIR)/$(B)/sim scripts/sim --show "$(or $(SEED),7)" $(if $(FROM),--from $(FROM)) \
	  $(if $(SECONDS),--seconds $(SECONDS)) $(if $(ALL_GROUPS),--all-groups)

sim-mutants: $(GEN_HDRS)
	@scripts/sim-mutants --cxx='$(CXX)' --cxxflags='$(DEFINES) $(LUA_CFLAGS) $(NANOPB_CFLAGS) $(CPPFLAGS) $(CXXFLAGS)' \
	  --ldflags='$(LDFLAGS) $(CORE_LIBS) $(LDLIBS)' $(ARGS)

# The objects of VARIANT=fuzz are in build/fuzz-clang; what the runs find and keep is in build/fuzz.
define FUZZ_PROBE
extern "C" int LLVMFuzzerTestOneInput(const unsigned char*, unsigned long) { return 0; }
endef
export FUZZ_PROBE

.PHONY: fuzz fuzz-binary
fuzz:
	@mkdir -p build/fuzz
	@printf '%s\n' "$$FUZZ_PROBE" | $(or $(CLANGXX),false) -fsanitize=fuzzer,address,undefined \
	  -x c++ - -o build/fuzz/probe 2>build/fuzz/probe.log || { \
	  echo "fuzzing needs clang with its libFuzzer (clang-22, libclang-rt-22-dev): run \`make deps\`" >&2; exit 1; }
	@$(MAKE) VARIANT=fuzz CXX=$(CLANGXX) fuzz-binary
	@FUZZ_BIN=build/fuzz-clang/fuzz FUZZ_SECONDS=$(FUZZ_SECONDS) scripts/fuzz $(FUZZ)
	@$(if $(FUZZ),,$(MAKE) fuzz-test LONG=1 ARGS='-m "" --seconds $(FUZZ_SECONDS)')

fuzz-binary: $(B)/fuzz

asan:
	@$(MAKE) VARIANT=asan unit-test

# The tests of Raft and commands with the tag [long] have only one thread.
WITH_THREADS := ~[long]~[.],[store]~[.],[crash]~[.]
tsan:
	@$(MAKE) VARIANT=tsan planted-races unit-test TEST='$(or $(TEST),$(WITH_THREADS))'

.PHONY: planted-races
planted-races: $(B)/tests/support/planted_race.o
	@$(CXX) $(FLAGS_tsan) $< -o $(B)/planted_race -pthread
	@for race in increment swap function; do \
	  [[ $$($(SAN_ENV) $(B)/planted_race $$race 2>&1) == *'data race'* ]] || { echo "tests/tsan.supp hides the race: $$race"; exit 1; }; \
	  echo "ThreadSanitizer finds the planted race: $$race"; done

# clang also counts the inline functions that nothing calls, which gcov leaves out.
.PHONY: coverage coverage-report
coverage:
	@command -v llvm-cov >/dev/null || { echo "make coverage needs llvm-cov, of the package llvm" >&2; exit 1; }
	@rm -rf build/coverage
	@$(MAKE) VARIANT=coverage CXX=$(CLANGXX) coverage-report

coverage-report: $(DAEMON) $(CORE_BIN) $(UNIT_BIN) $(SIM_BIN) $(CLUSTER_BIN) | $(SHIMS)
	@status=0; $(call short_tests,$(call of_programs,$^) $(addprefix tests/,aging backup clients monitoring order redis security shards sql) \
	  -m 'not long and not alone') || status=$$?; $(PYTHON) scripts/coverage $^; exit $$status

# ---- Everything CI checks ------------------------------------------------------------------------

CHECK_STAGES := check-build check-alone check-processes check-units lint

.PHONY: check-unit-programs check-build check-alone check-processes check-units
check-build: $(EXAMPLES) $(B)/relay $(CLUSTER_BIN) $(SHIMS) $(IO_BIN) $(B)/libseshat.a $(RAFT_PAGE).html all
check-alone:
	@$(call short_tests,$(call of_programs,$(CLUSTER_BIN)) tests/budget -m 'alone and not nightly')
check-processes: TEST := ~[alone]~[quick]~[.]
check-processes:
	@$(call short_tests,$(SHORT_SUITES:%=tests/%) $(call of_programs,$(CLUSTER_BIN)) -m 'not long and not nightly')
check-unit-programs check-units: $(SIM_BIN) $(CORE_BIN) $(UNIT_BIN) $(IO_BIN)
check-units:
	@$(call short_tests,$(call of_programs,$^) -m 'not quick and not nightly')

# The short tests for which `make check` has no time.
.PHONY: nightly-test
nightly-test: check-build $(UNIT_BIN) $(BUDGET_BIN)
	@$(call short_tests,$(SHORT_SUITES:%=tests/%) tests/budget $(call of_programs,$(CLUSTER_BIN) $(UNIT_BIN)) -m 'nightly and not long')

.PHONY: check-rest
check: CHECK_STAGES := test $(CHECK_STAGES)
check: ## everything that CI runs: a short lint, and the short tests
check-rest:
check check-rest:
	@scripts/deps.sh
	@MAKE='$(MAKE)' scripts/check $(CHECK_STAGES)
