# Seshat. `make help` lists the targets; everything that is built goes under build/.
#
#   make TLS=no             without OpenSSL, and so without TLS for clients
#   make HTTP=no            without libmicrohttpd, and so without metrics, health probes and the live page
#   make LUA=no             without Lua, and so without scripts (EVAL)
#   make LUA_SRC=FOLDER     with Lua built from FOLDER, the unpacked lua-5.1.5.tar.gz (default: ./lua-5.1.5)
#   make CXX=clang++        another compiler (g++ 12 or clang 14 and newer); objects in build/clang
#   make VARIANT=asan all   a daemon with the sanitizers of `make asan`; also tsan
#   make test/store/queue   build and run tests/unit/store/queue_test.cpp alone
#   make tidy/store/queue   clang-tidy over include/seshat/store/queue.hpp alone
#   make run APPLICATIONS=1 a node for programs that were written for Redis; also for `make cluster`
#   make run SQL=1          the same with PostgreSQL on port 5432; also for `make cluster`
#   make test TEST='[raft]' a Catch2 test specification for `test`, `unit-test` and `cluster-test`
#
# CXXFLAGS, CPPFLAGS, LDFLAGS and LDLIBS are yours: they come after the flags chosen here, and a change
# of any flag or of the compiler rebuilds what it touches. CXXFLAGS=-g adds debug information.

SHELL       := bash
.SHELLFLAGS := -eu -o pipefail -c
.DELETE_ON_ERROR:
.SUFFIXES:
.DEFAULT_GOAL := default

# Parallel unless told otherwise: a -j on the command line or in MAKEFLAGS wins.
ifeq ($(MAKELEVEL),0)
ifeq ($(findstring j,$(firstword $(filter -j% j%,$(shell echo "$${MAKEFLAGS:-}")))),)
MAKEFLAGS += -j$(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
endif
endif
MAKEFLAGS += --no-print-directory --no-builtin-rules

PREFIX   ?= /usr/local
DESTDIR  ?=
NODES    ?= 3
SHARDS   ?= 1
APPLICATIONS ?=
SQL      ?=
TEST     ?=
FUZZ     ?=
FUZZ_SECONDS ?= 60
ARGS     ?=
VARIANT  ?= release
WERROR   ?=
LUA_SRC  ?= $(wildcard lua-5.1.5)

PYTHON       ?= $(firstword $(wildcard /usr/bin/python3) python3)
CLANGXX      ?= $(shell command -v clang++ || true)
CLANG_FORMAT ?= $(shell command -v clang-format-19 || echo clang-format)
CLANG_TIDY   ?= clang-tidy
PKG_CONFIG   ?= pkg-config

# ---- Sources -------------------------------------------------------------------------------------

HEADERS       := $(sort $(wildcard include/seshat/*.hpp include/seshat/*/*.hpp include/seshat/*/*/*.hpp))
# The headers that promise it. scripts/check-layers reads the same promise.
COPYABLE      := $(shell grep -lE 'Copy: +this file alone; it needs only the standard library' $(HEADERS))
UNITS         := $(sort $(wildcard src/units/*.cpp))
# Those that take longest come first, so that all processors finish at the same time.
LONGEST       := $(wildcard src/units/server.cpp src/units/node.cpp src/main.cpp)
DAEMON_SRCS   := $(LONGEST) $(filter-out $(LONGEST),$(UNITS))
LIBRARY_SRCS  := $(sort $(wildcard src/library/*.cpp))
UNIT_SRCS     := $(sort $(wildcard tests/unit/*_test.cpp tests/unit/*/*_test.cpp \
                   tests/linearizability/*_test.cpp))
SIM_SRCS      := $(sort $(wildcard tests/sim/*.cpp))
SIM_DRIVER    := $(wildcard tests/sim/driver/main.cpp)
SQL_DRIVER    := $(wildcard tests/sim/sql/main.cpp)
FUZZ_SRCS     := $(sort $(wildcard tests/fuzz/*.cpp))
FUZZ_DRIVER   := $(wildcard tests/fuzz/driver/main.cpp)
CLUSTER_SRCS  := $(sort $(wildcard tests/cluster/*.cpp))
BENCH_SRCS    := $(sort $(wildcard tests/bench/*.cpp))
BUDGET_SRCS   := $(sort $(wildcard tests/budget/*.cpp))
MICRO_SRCS    := $(sort $(wildcard tests/micro/*.cpp))
GEN           := build/gen
# Tests that need the same headers are compiled as one unit, because most of the time goes into headers. That
# is why each test file has a namespace of its own.
# `make test` compiles only core, store, sim and crash.
tests_in       = $(sort $(wildcard $(foreach part,$(1),tests/unit/$(part)/*_test.cpp)))
TESTS_core    := $(call tests_in,raft kv script) $(patsubst %,tests/unit/%_test.cpp,raft kv resp slots)
TESTS_store   := $(call tests_in,store)
TESTS_node    := $(call tests_in,cli cluster node server)
TESTS_peer    := $(call tests_in,admin peer)
TESTS_parts   := $(filter-out $(TESTS_core) $(TESTS_store) $(TESTS_node) $(TESTS_peer),$(UNIT_SRCS) $(FUZZ_SRCS))
TESTS_sim     := $(SIM_SRCS)
TESTS_crash   := tests/cluster/harness.cpp tests/cluster/crash_test.cpp
TESTS_cluster := $(filter-out $(TESTS_crash),$(filter %_test.cpp,$(CLUSTER_SRCS)))
TESTS_micro   := $(filter %_bench.cpp,$(MICRO_SRCS))
unity          = $(patsubst %,$(GEN)/unity/%.cpp,$(1))
CORE_UNITY    := $(call unity,core store)
OTHER_UNITY   := $(call unity,node parts peer)
UNITY_SRCS    := $(OTHER_UNITY) $(CORE_UNITY)
SIM_UNITY     := $(call unity,sim)
CLUSTER_UNITY := $(call unity,cluster crash)
MICRO_UNITY   := $(call unity,micro) tests/micro/main.cpp
SHIM_SRCS     := $(sort $(wildcard tests/cluster/*_shim.c))
CATCH_MAIN    := $(wildcard tests/support/main.cpp)
CXX_SRCS      := $(DAEMON_SRCS) $(LIBRARY_SRCS) $(CATCH_MAIN) $(UNITY_SRCS) $(SIM_UNITY) $(SIM_DRIVER) \
                   $(SQL_DRIVER) $(FUZZ_DRIVER) $(CLUSTER_UNITY) $(BENCH_SRCS) $(BUDGET_SRCS) $(MICRO_UNITY)
PROTOS        := $(wildcard proto/*.proto)
FORMAT_SRCS   := $(HEADERS) $(sort $(wildcard src/*.cpp src/*/*.cpp docs/examples/*.cpp docs/learn/lab/*.?pp tests/*/*.cpp tests/*/*.hpp tests/*/*.c \
                   tests/*/*/*.cpp tests/*/*/*.hpp))

# ---- Flags ---------------------------------------------------------------------------------------

CXX_VERSION := $(shell $(CXX) --version 2>/dev/null | head -n 1)
CLANG := $(findstring clang,$(CXX_VERSION))
B     := build/$(if $(CLANG),$(patsubst release-clang,clang,$(VARIANT)-clang),$(VARIANT))

FLAGS_release := -O2
# Sanitizers confuse g++ 12's -Wmaybe-uninitialized; the release build keeps it.
SANITIZED     := -O1 -g1 -fno-omit-frame-pointer -Wno-maybe-uninitialized
FLAGS_asan    := $(SANITIZED) -fsanitize=address,undefined -fno-sanitize-recover=all
FLAGS_tsan    := $(SANITIZED) -fsanitize=thread
# toml++ is compiled in, so that libFuzzer sees where its branches lead; asan does without that.
FLAGS_fuzz    := -O1 -g1 -fno-omit-frame-pointer -fsanitize=fuzzer-no-link,address,undefined \
                   -fno-sanitize-recover=all -UTOML_SHARED_LIB -UTOML_HEADER_ONLY -DTOML_HEADER_ONLY=1
ifeq ($(FLAGS_$(VARIANT)),)
$(error no such variant: VARIANT=$(VARIANT); there are release, asan, tsan and, by clang, fuzz)
endif

# pkg-config takes a second (gRPC needs 100 libraries), so its output is kept in a file. Targets that build
# nothing themselves do not read it: `make deps` must work before pkg-config is installed.
REQUIRED  := rocksdb grpc++ libzstd
NO_BUILD  := default help deps run cluster test bench bench-scale check check-rest portable-test lint lint-format \
               lint-layers asan tsan fuzz format uninstall clean export single-header sim-show lesson exercise \
               slides learn-links
ifneq ($(filter-out $(NO_BUILD),$(MAKECMDGOALS)),)
include build/packages.mk
endif
# The file is made again when a package is added, too. Its .pc file has the old date of the package.
PC_FILES   := $(wildcard $(foreach p,$(REQUIRED) tomlplusplus catch2 openssl libmicrohttpd lua5.1-c++, \
                $(addsuffix /$p.pc,/usr/lib*/pkgconfig /usr/lib/*/pkgconfig /usr/share/pkgconfig \
                  /usr/local/*/pkgconfig /opt/homebrew/*/pkgconfig $(subst :, ,$(PKG_CONFIG_PATH)))))
PKG_SEARCH := $(strip $(PKG_CONFIG) $(PKG_CONFIG_LIBDIR) $(PC_FILES))
ifneq ($(PKG_SEARCH),$(or $(PKG_SEARCHED),$(PKG_SEARCH)))
build/packages.mk: FORCE
endif
# Without its .pc file, toml++ is used as a header.
build/packages.mk: Makefile $(PC_FILES)
	@mkdir -p $(@D)
	@for p in $(REQUIRED); do $(PKG_CONFIG) --exists $$p 2>/dev/null || { \
	  echo "$(PKG_CONFIG) does not find $$p: run scripts/deps.sh --build-only" >&2; exit 1; }; done
	@packages="$(REQUIRED) $$(if $(PKG_CONFIG) --exists tomlplusplus; then echo tomlplusplus; fi)"; \
	{ echo "PKG_SEARCHED := $(PKG_SEARCH)"; \
	  echo "PACKAGES := $$packages"; \
	  echo "PKG_CFLAGS := $$($(PKG_CONFIG) --cflags $$packages)"; \
	  echo "PKG_LIBS := $$($(PKG_CONFIG) --libs $$packages)"; \
	  echo "OPENSSL_CFLAGS := $$($(PKG_CONFIG) --cflags 'openssl >= 1.1.1' 2>/dev/null || true)"; \
	  echo "OPENSSL_LIBS := $$($(PKG_CONFIG) --libs 'openssl >= 1.1.1' 2>/dev/null || true)"; \
	  echo "HTTP_CFLAGS := $$($(PKG_CONFIG) --cflags 'libmicrohttpd >= 0.9.73' gnutls 2>/dev/null || true)"; \
	  echo "HTTP_LIBS := $$($(PKG_CONFIG) --libs 'libmicrohttpd >= 0.9.73' gnutls 2>/dev/null || true)"; \
	  echo "LUA_CFLAGS := $$($(PKG_CONFIG) --cflags 'lua5.1-c++ >= 5.1.5' 2>/dev/null || true)"; \
	  echo "LUA_LIBS := $$(ls "$$($(PKG_CONFIG) --variable=libdir lua5.1-c++ 2>/dev/null)/liblua5.1-c++.a" 2>/dev/null || true)"; \
	  echo "CATCH_LIBS := $$($(PKG_CONFIG) --libs catch2 2>/dev/null || true)"; } > $@

# Clients can use TLS if OpenSSL is installed.
TLS ?= $(if $(OPENSSL_LIBS),yes,no)
# Metrics and health probes are served over HTTP if libmicrohttpd is installed.
HTTP ?= $(if $(HTTP_LIBS),yes,no)
# Scripts need the Lua library that is compiled as C++. It is linked statically, because all nodes of a release
# must run the same version of Lua.
ifneq ($(LUA_SRC),)
OWN_LUA    := $(B)/lua/include/lua.hpp
LUA_CFLAGS := -I$(B)/lua/include
LUA_LIBS   := $(B)/lua/libseshat-lua.a
endif
LUA ?= $(if $(LUA_LIBS),yes,no)

# Outside Debian, nanopb's headers have a folder of their own.
NANOPB_CFLAGS ?= $(addprefix -isystem ,$(wildcard /usr/include/nanopb /usr/local/include/nanopb \
                   /opt/homebrew/include/nanopb))
NANOPB_LIBS   ?= -lprotobuf-nanopb
NANOPB        ?= $(shell command -v nanopb_generator.py || command -v nanopb_generator || true)

WARNINGS   := -Wall -Wextra -Wpedantic
DEFINES    := -DASIO_STANDALONE -DASIO_NO_DEPRECATED $(if $(filter yes,$(TLS)),-DSESHAT_WITH_TLS) \
                $(if $(filter yes,$(HTTP)),-DSESHAT_WITH_HTTP) $(if $(filter yes,$(LUA)),-DSESHAT_WITH_LUA)
INCLUDES    = -Iinclude -I$(GEN) $(patsubst -I%,-isystem %,$(PKG_CFLAGS) $(OPENSSL_CFLAGS) $(HTTP_CFLAGS) $(LUA_CFLAGS)) \
                $(NANOPB_CFLAGS)
# Without contraction: a * b + c must have the same result on every processor.
CXX_COMMON  = -std=c++20 -ffp-contract=off $(WARNINGS) $(DEFINES) $(INCLUDES) -Itests
CXX_FLAGS   = $(CXX_COMMON) $(FLAGS_$(VARIANT)) $(EXTRA) -pthread $(CPPFLAGS) $(CXXFLAGS)
C_FLAGS     = -x c -std=c11 $(INCLUDES) $(FLAGS_$(VARIANT)) $(CPPFLAGS) $(CFLAGS)
LUA_LINK    = $(if $(filter yes,$(LUA)),$(LUA_LIBS))
LINK_LIBS   = $(PKG_LIBS) $(if $(filter yes,$(TLS)),$(OPENSSL_LIBS)) \
                $(if $(filter yes,$(HTTP)),$(HTTP_LIBS)) $(LUA_LINK) -pthread $(LDLIBS)
# Diagnostics pass through a file, so colour has to be asked for; it is no part of the flags' stamp.
COLOUR     := $(if $(MAKE_TERMERR),-fdiagnostics-color=always)

objects  = $(patsubst %,$(B)/%.o,$(basename $(1)))
PB_HDRS := $(patsubst proto/%.proto,$(GEN)/%.pb.h,$(PROTOS))
PB_OBJS := $(patsubst proto/%.proto,$(B)/gen/%.pb.o,$(PROTOS))
RAFT_PAGE := $(GEN)/seshat/admin/page
GEN_HDRS := $(RAFT_PAGE).hpp $(OWN_LUA)
MAIN_O  := $(call objects,$(CATCH_MAIN))
UNITS_O    := $(call objects,$(UNITS))
COMMANDS_O := $(filter %_commands.o,$(UNITS_O))  # these need neither RocksDB nor gRPC
SHIMS   := $(patsubst tests/cluster/%.c,$(B)/%.so,$(SHIM_SRCS))

CORE_BIN    := $(B)/core_tests
UNIT_BIN    := $(B)/unit_tests
CRASH_BIN   := $(B)/crash_tests
IO_BIN      := $(B)/portable_tests
PORTABLE_O  := $(B)/portable/tests/unit/server/io_threads_test.o
SIM_BIN     := $(if $(SIM_SRCS),$(if $(filter tsan,$(VARIANT)),,$(B)/sim_tests))# the simulator has only one thread
CLUSTER_BIN := $(if $(CLUSTER_SRCS),$(B)/cluster_tests)
BUDGET_BIN  := $(if $(BUDGET_SRCS),$(B)/budget)
MICRO_BIN   := $(if $(MICRO_SRCS),$(B)/micro)
DAEMON      := $(if $(DAEMON_SRCS),$(B)/seshat)
TEST_BINS   := $(UNIT_BIN) $(CORE_BIN) $(IO_BIN) $(SIM_BIN) $(CLUSTER_BIN) $(BUDGET_BIN)

# ---- Building ------------------------------------------------------------------------------------

# $(call first_build,<file>,<what>,<how long>): says so if <file> has to be built for the first time.
first_build = [ -e $(1) ] || echo "building $(2): the first time takes $(3) on two cores ..."

.PHONY: default all deps run cluster
default:
	@[ -e $(DAEMON) ] || $(PKG_CONFIG) --exists $(REQUIRED) 2>/dev/null || scripts/deps.sh --build-only
	@$(call first_build,$(DAEMON),Seshat,2 to 3 minutes)
	@$(MAKE) all

all: $(DAEMON) ## build ./seshat; plain `make` first installs the libraries if they are missing
	@[ $(DAEMON) -ef seshat ] || ln -f $(DAEMON) seshat

deps: ## install missing packages (Debian, Ubuntu); elsewhere, print their names
	@scripts/deps.sh

FOR_APPLICATIONS = $(if $(filter-out 0 no,$(APPLICATIONS)),--applications)
WITH_SQL         = $(filter-out 0 no,$(SQL))

run: ## install missing packages, build, and start one node on port 6379
	@scripts/deps.sh --run $(if $(WITH_SQL),--with-sql)
	@$(call first_build,$(DAEMON),Seshat,2 to 3 minutes)
	@$(MAKE) all
	@exec ./seshat $(FOR_APPLICATIONS) $(if $(WITH_SQL),--sql.enabled true) $(ARGS)

cluster: ## the same with NODES=3 nodes and SHARDS=1 shards; Ctrl-C stops them all
	@scripts/deps.sh --run $(if $(WITH_SQL),--with-sql)
	@$(call first_build,$(DAEMON),Seshat,2 to 3 minutes)
	@$(MAKE) all
	@exec scripts/cluster --nodes $(NODES) --shards $(SHARDS) $(FOR_APPLICATIONS) $(if $(WITH_SQL),--sql) $(ARGS)

.PHONY: build-all
build-all: all $(TEST_BINS) $(SHIMS) ## build the daemon and every test program

# A warning in an object of an earlier build is kept in a file next to it; -Werror compiles such an object again.
ifneq ($(WERROR),)
$(shell find $(B) -name '*.warn' -size +0 2>/dev/null | while read -r w; do rm -f "$$w" "$${w%.warn}.o"; done)
endif

# Without nanopb's folder: `make check` installs that later, and must not compile everything again.
FLAGS_ID = $(strip $(subst $(NANOPB_CFLAGS),,$(CXX) $(CXX_VERSION) | $(CXX_FLAGS) | $(C_FLAGS)))
LINK_ID  = $(LDFLAGS) | $(LINK_LIBS) $(CATCH_LIBS)

define TOOLCHAIN_PROBE
#if defined(__clang__) ? __clang_major__ < 14 : __GNUC__ < 12
#error "Seshat needs g++ 12 or clang 14, or newer"
#endif
#if !__has_include(<asio.hpp>)
#error "asio is missing: run scripts/deps.sh --build-only"
#endif
#if !__has_include(<toml++/toml.h>)
#error "toml++ is missing: run scripts/deps.sh --build-only"
#endif
endef
export TOOLCHAIN_PROBE

# A stamp for each variant: everything is compiled again when the compiler or a flag changes.
.PHONY: FORCE
$(B)/flags: FORCE
	@mkdir -p $(@D)
	@printf '%s\n' '$(FLAGS_ID)' | cmp -s - $@ || { \
	  printf '%s\n' "$$TOOLCHAIN_PROBE" | $(CXX) $(CXX_FLAGS) -x c++ -fsyntax-only -; \
	  printf '%s\n' '$(FLAGS_ID)' > $@; }

$(B)/link-flags: FORCE
	@mkdir -p $(@D)
	@printf '%s\n' '$(LINK_ID)' | cmp -s - $@ || printf '%s\n' '$(LINK_ID)' > $@

# $(call compile,<what>): <what> with its diagnostics shown, and kept in a file next to the object.
compile = $(1) 2> $(@:.o=.warn) || { cat $(@:.o=.warn) >&2; exit 1; }; cat $(@:.o=.warn) >&2

define object
	@mkdir -p $(@D)
	@echo "  CXX   $@"
	@$(call compile,$(CXX) $(CXX_FLAGS) $(if $(WERROR),-Werror) $(COLOUR) -MMD -MP -c $< -o $@)
endef
$(B)/%.o: %.cpp $(B)/flags | $(GEN_HDRS)
	$(object)
# Test programs contain the objects of src/units/, so they compile only what they test themselves. They
# compile in two thirds of the time with -Og. The simulator has to be fast, too: with -O1, it needs a tenth more
# time to run and a quarter less to compile than with -O2.
SEPARATE := -DSESHAT_SEPARATE_UNITS
OG       := -Og
$(call objects,$(UNITY_SRCS) $(CLUSTER_UNITY)) $(B)/tests/unit/%.o: private EXTRA := $(SEPARATE) $(OG)
$(call objects,$(SIM_UNITY) $(SIM_DRIVER) $(SQL_DRIVER)): private EXTRA := $(SEPARATE) -O1
$(call objects,$(BUDGET_SRCS) $(MICRO_UNITY)): private EXTRA := $(SEPARATE)
$(MAIN_O): private EXTRA := -O0
# src/units/ compiles the parts of a node, each once and in parallel. Requests spend most of their time in the
# units of commands and in node.cpp. In the others, a fast build matters more than the fastest code.
QUICK_O  := $(patsubst %,$(B)/src/%.o,units/server units/http units/network units/storage units/sql main)
$(B)/src/%.o: private EXTRA := $(SEPARATE)
$(QUICK_O): private EXTRA := $(SEPARATE) -O1
$(B)/src/main.o: private EXTRA := $(SEPARATE) $(OG)

$(GEN)/unity/%.cpp: FORCE
	@mkdir -p $(@D)
	@new=$@.$$$$; printf '#include "%s"\n' $(TESTS_$*:tests/%=%) > $$new; \
	if cmp -s $$new $@; then rm $$new; else mv $$new $@; fi

# Unit tests compare our records with those of nanopb.
WITH_NANOPB := $(wildcard tests/unit/format/*codec_test.cpp tests/unit/peer/codec_test.cpp)
$(call objects,$(OTHER_UNITY) $(WITH_NANOPB)): | $(PB_HDRS)
$(WITH_NANOPB:tests/unit/%.cpp=$(B)/one/%) $(UNIT_BIN): $(PB_OBJS)
# nanopb's PB_BIND defines symbols: each generated file is compiled once, as its own C object.
$(B)/gen/%.o: $(GEN)/%.c $(B)/flags
	@mkdir -p $(@D)
	@echo "  CC    $@"
	@$(CXX) $(C_FLAGS) -MMD -MP -c $< -o $@

$(GEN)/%.pb.h $(GEN)/%.pb.c: proto/%.proto $(wildcard proto/*.options)
	@mkdir -p $(@D)
	@echo "  PROTO $<"
	@[ -n "$(NANOPB)" ] || { echo "nanopb_generator is missing: run \`make deps\`" >&2; exit 1; }
	@$(NANOPB) --quiet -I proto -D $(GEN) $<

# The page that shows Raft at work: as a file, and as a header. It quotes raft.hpp.
$(RAFT_PAGE).html $(RAFT_PAGE).hpp: scripts/build-page include/seshat/raft.hpp $(wildcard include/seshat/admin/page/*)
	@mkdir -p $(@D)
	@echo "  PAGE  $@"
	@scripts/build-page $(patsubst .%,%,$(suffix $@)) $@

$(OWN_LUA): scripts/build-lua $(B)/flags
	@echo "  LUA   $(LUA_SRC)"
	@scripts/build-lua '$(LUA_SRC)' $(B)/lua $(CXX) $(CXXFLAGS)

$(B)/%_shim.so: tests/cluster/%_shim.c $(B)/flags
	@echo "  SHIM  $@"
	@$(CXX) -x c -std=gnu11 -O2 -fPIC -shared $< -o $@ -ldl

# Of a function that several objects contain, the linker keeps the first copy. Those of QUICK_O are less
# optimised, so they come last.
link = @echo "  LINK  $@"; $(CXX) $(FLAGS_$(VARIANT)) $(CXXFLAGS) $(LDFLAGS) \
         $(filter-out $(QUICK_O),$(filter %.o,$^)) $(filter $^,$(QUICK_O)) -o $@

# nanopb's library, for a program that has generated code
nanopb_libs = $(if $(filter $(PB_OBJS),$^),$(NANOPB_LIBS))
NO_LUA := this build has no Lua, and so no scripts (EVAL): install liblua5.1-0-dev, or unpack \
            https://www.lua.org/ftp/lua-5.1.5.tar.gz in this folder

$(B)/seshat: $(call objects,$(DAEMON_SRCS)) $(B)/link-flags
	$(link) $(LINK_LIBS)
	@$(if $(filter yes,$(LUA)),,echo "$(NO_LUA)")
$(CORE_BIN): $(MAIN_O) $(call objects,$(CORE_UNITY)) $(UNITS_O) $(B)/link-flags
	$(link) $(CATCH_LIBS) $(LINK_LIBS)
$(UNIT_BIN): $(MAIN_O) $(call objects,$(OTHER_UNITY)) $(UNITS_O) $(B)/link-flags
	$(link) $(CATCH_LIBS) $(nanopb_libs) $(LINK_LIBS)
$(CRASH_BIN): $(MAIN_O) $(call objects,$(call unity,crash)) $(B)/link-flags
	$(link) $(CATCH_LIBS) $(LINK_LIBS)
# The tests of client sockets again, with the code for systems without epoll.
$(B)/portable/%.o: private EXTRA := -DSESHAT_NO_EPOLL -Og
$(B)/portable/%.o: %.cpp $(B)/flags | $(GEN_HDRS)
	$(object)
$(B)/portable_tests: $(MAIN_O) $(PORTABLE_O) $(B)/link-flags
	$(link) $(CATCH_LIBS) $(LINK_LIBS)
$(B)/sim_tests: $(MAIN_O) $(call objects,$(SIM_UNITY)) $(COMMANDS_O) $(B)/link-flags
	$(link) $(CATCH_LIBS) $(LINK_LIBS)
# One program for random, replayed and shrunk runs; the fixed seeds of `make test` are tests/sim/*.cpp.
$(B)/sim: $(call objects,$(SIM_DRIVER)) $(COMMANDS_O) $(B)/link-flags
	$(link) $(LUA_LINK) -pthread $(LDLIBS)
$(B)/sim_sql: $(call objects,$(SQL_DRIVER)) $(COMMANDS_O) $(B)/link-flags
	$(link) $(LUA_LINK) -pthread $(LDLIBS)
$(B)/fuzz: $(call objects,$(filter %_target.cpp,$(FUZZ_SRCS)) $(FUZZ_DRIVER)) $(B)/link-flags
	$(link) -fsanitize=fuzzer $(LINK_LIBS)
$(B)/cluster_tests: $(MAIN_O) $(call objects,$(CLUSTER_UNITY)) $(UNITS_O) $(B)/link-flags
	$(link) $(CATCH_LIBS) $(LINK_LIBS)
$(B)/bench_load: $(call objects,$(BENCH_SRCS)) $(B)/link-flags
	$(link) $(PKG_LIBS) -pthread $(LDLIBS)
# Without debug information: callgrind needs only names, and valgrind 3.19 can't read clang's DWARF 5.
$(B)/budget: $(call objects,$(BUDGET_SRCS)) $(COMMANDS_O) $(B)/link-flags
	$(link) -Wl,-S $(LUA_LINK) $(LDLIBS)
$(B)/micro: $(call objects,$(MICRO_UNITY)) $(UNITS_O) $(B)/link-flags
	$(link) $(CATCH_LIBS) $(LINK_LIBS)
$(B)/one/%_test: $(MAIN_O) $(B)/tests/unit/%_test.o $(UNITS_O) $(B)/link-flags
	@mkdir -p $(@D)
	$(link) $(CATCH_LIBS) $(nanopb_libs) $(LINK_LIBS)

-include $(patsubst %.o,%.d,$(call objects,$(CXX_SRCS) $(UNIT_SRCS) $(FUZZ_SRCS)) $(PB_OBJS) $(PORTABLE_O))
.SECONDARY:

# ---- Testing -------------------------------------------------------------------------------------

# The libraries that stand in for bad disks and clocks come before the sanitizer's own.
SAN_ENV_asan := ASAN_OPTIONS=detect_stack_use_after_return=1:verify_asan_link_order=0 UBSAN_OPTIONS=print_stacktrace=1
SAN_ENV_tsan := TSAN_OPTIONS=ignore_noninstrumented_modules=1:second_deadlock_stack=1:suppressions=$(CURDIR)/tests/tsan.supp
SAN_ENV      := $(SAN_ENV_$(VARIANT))
TEST_ARG      = $(if $(TEST),'$(TEST)')

.PHONY: test unit-test cluster-test clients-test apps-test redis-test slow-test backup-test readme-test monitoring-test header-test check asan tsan
test: ## install missing packages, build, and run the tests for each commit
	@scripts/deps.sh --test
	@$(call first_build,$(DAEMON),Seshat,2 to 3 minutes)
	@$(call first_build,$(CORE_BIN),and running the tests,3 to 4 minutes)
	@$(MAKE) quick-test

# Each word is a process, and all run side by side. Tests that fork have their own, because forking is not safe once
# other tests have started threads. The simulator has only one thread, so TSan does without it.
CORE_RUNS  := $(CORE_BIN):[store]~[long] $(CORE_BIN):~[store]~[long]
QUICK_RUNS := $(CORE_RUNS) $(SIM_BIN:%=%:[quick])
LONG_RUNS  := $(UNIT_BIN):[waits] $(UNIT_BIN):[forks] $(UNIT_BIN):~[waits]~[forks]~[.] $(CORE_BIN):[long] \
                $(SIM_BIN:%=%:~[quick]) $(IO_BIN)
# $(call run_tests,<runs>): with TEST, each of their programs runs these tests instead.
programs_of = $(sort $(foreach run,$(1),$(firstword $(subst :, ,$(run)))))
run_tests   = $(CLUSTER_ENV) $(PYTHON) -B tests/unit/run \
                $(if $(TEST),$(foreach program,$(call programs_of,$(1)),$(program):$(TEST_ARG)),$(1:%='%'))

.PHONY: core-test quick-test long-unit-test
core-test: $(CORE_BIN)
	@$(call run_tests,$(CORE_RUNS))

quick-test: $(SIM_BIN) $(CORE_BIN) $(CRASH_BIN) all
	@$(call run_tests,$(QUICK_RUNS) $(CRASH_BIN):[quick])

long-unit-test: $(SIM_BIN) $(UNIT_BIN) $(CORE_BIN) $(IO_BIN)
	@$(call run_tests,$(LONG_RUNS))

unit-test: $(SIM_BIN) $(UNIT_BIN) $(CORE_BIN) $(IO_BIN) ## all unit tests, and fixed seeds of the simulator
	@$(call run_tests,$(QUICK_RUNS) $(LONG_RUNS))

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

soak: $(DAEMON) $(CLUSTER_BIN) ## three nodes under load for SOAK_SECONDS=3600; results in build/soak.csv
	@SOAK_CSV=$${SOAK_CSV:-build/soak.csv} $(CLUSTER_ENV) $(CLUSTER_BIN) '[.soak]'

# The last release is built from this repository's history, once; or SESHAT_LAST_RELEASE=FILE is its program.
LAST_RELEASE        := 34838bd
SESHAT_LAST_RELEASE ?= $(CURDIR)/build/releases/$(LAST_RELEASE)/seshat

$(CURDIR)/build/releases/%/seshat:
	@scripts/build-release $* $@

.PHONY: upgrade-test
upgrade-test: $(DAEMON) $(CLUSTER_BIN) $(SESHAT_LAST_RELEASE) ## upgrade clusters of the last release under load
	@SESHAT_LAST_RELEASE=$(SESHAT_LAST_RELEASE) $(CLUSTER_ENV) $(CLUSTER_BIN) $(or $(TEST_ARG),'[.upgrade]')

# SESHAT_BIN=FILE measures a daemon that was built elsewhere.
.PHONY: bench
bench: ## compare the speed with Redis and etcd; QUICK=1 for a short run
	@scripts/deps.sh --build-only
	@$(MAKE) $(if $(SESHAT_BIN),,all) $(B)/bench_load
	@QUICK=$(QUICK) BENCH_LOAD=$(CURDIR)/$(B)/bench_load scripts/bench $(ARGS)

.PHONY: bench-scale
bench-scale: ## measure more keys, larger values, more clients and nodes; QUICK=1
	@scripts/deps.sh --build-only
	@$(MAKE) $(if $(SESHAT_BIN),,all) $(B)/bench_load
	@QUICK=$(QUICK) BENCH_LOAD=$(CURDIR)/$(B)/bench_load scripts/bench-scale $(ARGS)

.PHONY: bench-large
bench-large: ## measure a node whose data is ten times as large as its memory; ARGS=--help
	@scripts/deps.sh --build-only
	@$(MAKE) $(if $(SESHAT_BIN),,all) $(B)/bench_load
	@BENCH_LOAD=$(CURDIR)/$(B)/bench_load scripts/bench-large $(ARGS)

.PHONY: bench-commands
bench-commands: ## compare commands for collections and scripts with SET and GET
	@scripts/deps.sh --build-only
	@$(if $(SESHAT_BIN),,$(MAKE) all)
	@scripts/bench-commands $(ARGS)

.PHONY: bench-shards
bench-shards: $(if $(SESHAT_BIN),,all) ## compare 12 shards with one
	@scripts/bench-shards $(ARGS)

.PHONY: bench-sql
bench-sql: $(if $(SESHAT_BIN),,all) ## compare SQL with PostgreSQL's own replication, and with Patroni
	@$(PYTHON) -B scripts/bench-sql $(ARGS)

.PHONY: bench-monitoring
bench-monitoring: ## measure what metrics, traces, live events and backups cost
	@scripts/deps.sh --build-only
	@$(MAKE) $(if $(SESHAT_BIN),,all) $(B)/bench_load
	@BENCH_LOAD=$(CURDIR)/$(B)/bench_load scripts/bench-monitoring $(ARGS)

# ARGS=--profile says where the instructions go, ARGS=--update takes what is counted now as the budget.
.PHONY: budget micro
budget: $(BUDGET_BIN) ## check the instructions and allocations of a SET and a GET
	@$(if $(BUDGET_BIN),BUDGET_BIN=$(CURDIR)/$(BUDGET_BIN) scripts/budget $(ARGS),echo "no tests in tests/budget")

micro: $(MICRO_BIN) ## measure single parts; TEST='[codec]' selects some
	@$(if $(MICRO_BIN),$(MICRO_BIN) $(TEST_ARG) $(ARGS),echo "no benchmarks in tests/micro")

clients-test: all ## test Redis' tools and common client libraries
	@if [ -x tests/clients/run ]; then SESHAT_BIN=$(CURDIR)/seshat PYTHON=$(PYTHON) tests/clients/run; \
	else echo "no tests in tests/clients"; fi

redis-test: all ## compare replies with Redis; ARGS='random --seed 7 --count 100000'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/redis/run $(ARGS)

# Not a part of `make check`: it needs PHP, Ruby and many packages.
apps-test: $(if $(SESHAT_BIN),,all) ## run 25 applications that use Redis; ARGS='--list', ARGS=--against-redis
	@scripts/deps.sh --with-apps
	@SESHAT_BIN=$(or $(SESHAT_BIN),$(CURDIR)/seshat) /usr/bin/python3 -B tests/apps/run $(ARGS)

.PHONY: shards-test
shards-test: all ## run cluster clients on 12 shards while nodes die, join and leave
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/shards/run $(ARGS)

.PHONY: sql-test
sql-test: all ## test SQL with real servers; ARGS=clients, ARGS='bank --seconds 1200'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/sql/run $(ARGS)

slow-test: all ## check that slow scripts and commands hurt no other client; ARGS='--seconds 60'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/slow/run $(ARGS)

backup-test: all ## back up and restore 10 GB; ARGS='--gb 1 --nodes 1'
	@SESHAT_BIN=$(CURDIR)/seshat $(PYTHON) -B tests/backup/run $(ARGS)

readme-test: all ## run the commands of the README and of four guides, and check their output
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
lesson: ## play a lesson of docs/learn: N=1 to 9, or SCENE=FILE; REAL=yes with real nodes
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
	  --link='$(COMMANDS_O) $(LUA_LINK) -pthread $(LDLIBS)' $(ARGS)

# SEED=7,8 compares two runs. FROM and SECONDS choose a part of the run, ALL_GROUPS=1 shows all Raft groups.
.PHONY: sim-show
sim-show: ## write a page that shows one simulated run: SEED=7
	@scripts/deps.sh --build-only
	@$(call first_build,$(B)/sim,the simulator,1 to 2 minutes)
	@$(MAKE) $(B)/sim
	@SIM_BIN=$(CURDIR)/$(B)/sim scripts/sim --show "$(or $(SEED),7)" $(if $(FROM),--from $(FROM)) \
	  $(if $(SECONDS),--seconds $(SECONDS)) $(if $(ALL_GROUPS),--all-groups)

sim-mutants: $(GEN_HDRS) ## check that the simulator finds deliberate bugs; ARGS='NAME --repeat 10'
	@scripts/sim-mutants --cxx='$(CXX)' --cxxflags='$(DEFINES) $(LUA_CFLAGS) $(CPPFLAGS) $(CXXFLAGS)' \
	  --ldflags='$(LDFLAGS) $(LUA_LINK) $(LDLIBS)' $(ARGS)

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

fuzz-binary: $(B)/fuzz

asan: ## unit tests and simulator with AddressSanitizer and UndefinedBehaviorSanitizer
	@$(MAKE) VARIANT=asan unit-test

tsan: ## unit tests with ThreadSanitizer
	@$(MAKE) VARIANT=tsan unit-test

# Every header comes first, stands alone and may be included twice; those that are made to be copied
# compile in an empty folder with nothing but the standard library; two files that include everything link.
# clang reads a header in two thirds of the time of g++.
HEADER_CXX := $(or $(CLANGXX),$(CXX))
H        := build/headers/$(notdir $(lastword $(HEADER_CXX)))
# Without Lua, the headers of script/ can't be compiled, and nothing includes them.
CHOSEN   := $(if $(SHORT_LINT),$(wildcard include/seshat/*.hpp),$(HEADERS))
ALONE    := $(filter-out $(if $(filter yes,$(LUA)),,$(H)/script/%),$(CHOSEN:include/seshat/%.hpp=$(H)/%.ok))
COPIED   := $(COPYABLE:include/seshat/%.hpp=$(H)/copied/%.ok)
HEADER_N := $(words $(ALONE) $(COPIED) $(H)/two_units)

header-test: $(ALONE) $(COPIED) $(H)/two_units
	@$(H)/two_units
	@printf '%s\n' "==> header tests: first, alone and twice; by copy; two units that include everything" \
	  "$(HEADER_N) passed, 0 failed, 0 skipped"

$(H)/%.ok: include/seshat/%.hpp $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  ALONE $<"
	@printf '#include "seshat/%s"\n' $*.hpp $*.hpp > $(@:.ok=.cpp)
	@$(HEADER_CXX) $(CXX_COMMON) $(SEPARATE) $(CPPFLAGS) -Werror $(COLOUR) -fsyntax-only -MMD -MP \
	  -MF $(@:.ok=.d) -MT $@ $(@:.ok=.cpp)
	@touch $@

$(H)/copied/%.ok: include/seshat/%.hpp $(B)/flags
	@rm -rf $(@:.ok=) && mkdir -p $(@:.ok=) && cp $< $(@:.ok=)/
	@echo "  COPY  $<"
	@printf '#include "%s"\n' $(<F) $(<F) > $(@:.ok=)/copy.cpp
	@cd $(@:.ok=) && $(HEADER_CXX) -std=c++20 $(WARNINGS) -Werror $(COLOUR) -fsyntax-only copy.cpp
	@touch $@

# The object is linked twice on purpose.
$(H)/two_units: tests/headers/everything.cpp tests/headers/main.cpp $(HEADERS) $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  TWICE $<"
	@$(HEADER_CXX) $(CXX_COMMON) $(CPPFLAGS) -Werror $(COLOUR) -c $< -o $@.o
	@$(HEADER_CXX) $(LDFLAGS) tests/headers/main.cpp $@.o $@.o -o $@ $(LINK_LIBS)

-include $(ALONE:.ok=.d)

# ---- Everything CI checks ------------------------------------------------------------------------

# Adds up what the runners in the given logs counted: Catch2's last lines, and lines of our own form.
define COUNT
FNR == 1 { p += own_p; f += own_f; s += own_s; own_p = own_f = own_s = 0 }
/^All tests passed \(/ { match($$0, /[0-9]+ test case/); p += substr($$0, RSTART) + 0 }
/^test cases:/ { sub(/^test cases:/, ""); n = split($$0, part, "|")
                 for (i = 2; i <= n; i++) { if (part[i] ~ /passed|as expected/) p += part[i]
                   else if (part[i] ~ /failed/) f += part[i]; else if (part[i] ~ /skipped/) s += part[i] } }
/^[0-9]+ passed, [0-9]+ failed, [0-9]+ skipped$$/ { own_p = $$1; own_f = $$3; own_s = $$5 }
END { print p + own_p + 0, f + own_f + 0, s + own_s + 0 }
endef
export COUNT

CHECK_STAGES := deps build-first budget cluster-alone cluster-others clients-test redis-test sql-test \
                  readme-test learn-test install-test monitoring-test page-test lint long-unit-test

.PHONY: build-first
build-first: $(BUDGET_BIN) $(CLUSTER_BIN) $(SHIMS) all

# A stage that fails without a failed test case (a crash, a warning) counts as one failure. Later stages
# still run, so that one run tells everything; without a build there is nothing to run. The tests that measure
# speed have the machine to themselves. The stages after them leave about one core free, so lint runs at the same
# time, with the lowest priority, and compiles the long unit tests. It is the short form: only the public headers
# are compiled alone, and clang skips the tests that g++ compiles. `make lint` takes ten minutes more.
.PHONY: check-rest
check: CHECK_STAGES := test $(CHECK_STAGES)
check: ## everything that CI runs: build, lint and all tests
check-rest: ## the same without `make test`
check check-rest:
	@rm -rf build/check; mkdir -p build/check; table=; extra=0; lint_pid=; began=$$SECONDS; \
	for stage in $(CHECK_STAGES); do \
	  if [ $$stage = cluster-others ]; then \
	    nice -n 19 $(MAKE) lint SHORT_LINT=1 >build/check/lint.log 2>&1 </dev/null & lint_pid=$$!; \
	  fi; \
	  echo "==> make $$stage"; start=$$SECONDS; result=ok; log=build/check/$$stage.log; \
	  if [ $$stage = lint ]; then \
	    wait $$lint_pid || result=FAILED; grep -vE '^  (ALONE|COPY) ' $$log || true; \
	  else \
	    $(MAKE) -k $$stage 2>&1 | tee $$log || result=FAILED; \
	  fi; \
	  table+=$$(printf '%-14s %5d s  %s' $$stage $$((SECONDS - start)) $$result)$$'\n'; \
	  if [ $$result = FAILED ]; then \
	    read -r _ failed _ < <(awk "$$COUNT" $$log); \
	    if [ $$failed = 0 ]; then extra=$$((extra + 1)); fi; \
	    case $$stage in deps | build-first) break ;; esac; \
	  fi; \
	done; \
	printf '\n%s%-14s %5d s\n\n' "$$table" together $$((SECONDS - began)); \
	{ grep -hA6 ': FAILED:$$' build/check/*.log || true; \
	  sed -n '/^Traceback/,/^[A-Za-z]/p' build/check/*.log; } | cut -c1-200 | tail -n 40; \
	{ grep -h '^FAILED:' build/check/*.log || true; } | sort -u; \
	read -r passed failed skipped < <(awk "$$COUNT" build/check/*.log); failed=$$((failed + extra)); \
	echo "$$passed passed, $$failed failed, $$skipped skipped" | tee build/check/total; \
	[ $$failed = 0 ]

# ---- Lint and format -----------------------------------------------------------------------------

# Programs that `make check` does not run. Only clang checks them.
NOT_RUN  := $(SIM_DRIVER) $(SQL_DRIVER) $(FUZZ_DRIVER) $(BENCH_SRCS) $(MICRO_UNITY)
# src/main.cpp is compiled as one unit here, so it contains all that src/units/ has.
FOR_CLANG := src/main.cpp $(LIBRARY_SRCS) $(if $(SHORT_LINT),$(NOT_RUN),$(CXX_SRCS))
CLANG_OK := $(if $(CLANGXX),$(patsubst %.cpp,build/lint/clang/%.ok,$(sort $(FOR_CLANG))))
# Compiled without TLS, HTTP and Lua.
PLAIN_OK := $(if $(CLANGXX),build/lint/plain/src/main.ok)
# The short form leaves out one check, for which clang-tidy 19 needs ten minutes.
TIDY_DIR := build/lint/tidy$(if $(SHORT_LINT),-short)
TIDY_OK  := $(patsubst %.cpp,$(TIDY_DIR)/%.ok,$(wildcard src/*.cpp))

.PHONY: lint prepare lint-format lint-layers lint-werror lint-clang lint-tidy format
lint: ## check format, layers, clang-tidy and compiler warnings
	@$(MAKE) prepare
	@$(MAKE) -k lint-format lint-layers lint-werror lint-clang lint-tidy header-test
	@echo "lint: clean"

# Made first, because the parallel makes of `lint` would otherwise make these at the same time.
prepare: $(GEN_HDRS) $(PB_HDRS) $(B)/flags

HAS_FORMATTER = [[ $$($(CLANG_FORMAT) --version 2>/dev/null) == *'version 19.'* ]]
NO_FORMATTER := it needs clang-format 19, because other versions format some lines differently

lint-format:
	@if $(HAS_FORMATTER); then $(CLANG_FORMAT) --dry-run -Werror --style=file $(FORMAT_SRCS); \
	else echo "skipped the check of the format: $(NO_FORMATTER)"; fi

lint-layers:
	@$(PYTHON) scripts/check-layers --self-test
	@$(PYTHON) scripts/check-layers
	@$(PYTHON) scripts/check-testing

lint-werror:
	@$(MAKE) WERROR=1 objects

.PHONY: objects
objects: $(call objects,$(filter-out $(NOT_RUN),$(CXX_SRCS)))

lint-clang: $(CLANG_OK) $(PLAIN_OK)
lint-tidy: $(TIDY_OK)

tidy = $(CLANG_TIDY) --quiet $(if $(SHORT_LINT),--checks=-performance-unnecessary-value-param) $(1) \
         -- -x c++ $(CXX_COMMON) 2> >(grep -v 'warnings generated' >&2)

build/lint/clang/%.ok: %.cpp $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  CLANG $<"
	@$(CLANGXX) $(CXX_COMMON) $(if $(filter src/main.cpp,$<),,$(SEPARATE)) -Werror $(COLOUR) -fsyntax-only \
	  -MMD -MP -MF $(@:.ok=.d) -MT $@ $<
	@touch $@

build/lint/plain/%.ok: %.cpp $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  PLAIN $<"
	@$(CLANGXX) $(filter-out -DSESHAT_WITH_%,$(CXX_COMMON)) -Werror $(COLOUR) -fsyntax-only \
	  -MMD -MP -MF $(@:.ok=.d) -MT $@ $<
	@touch $@

$(TIDY_DIR)/%.ok: %.cpp .clang-tidy $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  TIDY  $<"
	@$(CXX) $(CXX_COMMON) -MM -MP -MF $(@:.ok=.d) -MT $@ $<
	@$(call tidy,$<)
	@touch $@

# One header alone: make tidy/store/queue
tidy/%: include/seshat/%.hpp $(B)/flags | $(GEN_HDRS)
	@$(call tidy,$<)

-include $(CLANG_OK:.ok=.d) $(PLAIN_OK:.ok=.d) $(TIDY_OK:.ok=.d)

format: ## format all sources with clang-format 19
	@$(HAS_FORMATTER) || { echo "make format: $(NO_FORMATTER)" >&2; exit 1; }
	@$(CLANG_FORMAT) -i --style=file $(FORMAT_SRCS)

# For editors and other clang tools.
compile_commands.json: $(CXX_SRCS) $(B)/flags
	@{ sep='['; for f in $(CXX_SRCS); do \
	  printf '%s\n{"directory": "%s", "file": "%s", "command": "%s"}' "$$sep" '$(CURDIR)' $$f \
	    '$(CXX) $(CXX_FLAGS) -c '$$f; sep=','; done; printf '\n]\n'; } > $@

# ---- Installing ----------------------------------------------------------------------------------

VERSION = $(shell awk '/define SESHAT_VERSION_(MAJOR|MINOR|PATCH)/ { v = v s $$3; s = "." } END { print v }' include/seshat/version.hpp)
ROOTDIR := $(DESTDIR)$(PREFIX)
INCDIR  := $(ROOTDIR)/include
PCDIR   := $(ROOTDIR)/lib/pkgconfig
CMDIR   := $(ROOTDIR)/lib/cmake/seshat

# Paths are relative to the .pc file, so that an installed tree may be moved.
define PC_CORE
prefix=$${pcfiledir}/../..

Name: seshat-core
Description: Seshat's headers that need only the standard library: raft, resp, slots
Version: $(VERSION)
Cflags: -I$${prefix}/include
endef

define PC_ALL
prefix=$${pcfiledir}/../..

Name: seshat
Description: Seshat, a replicated key-value store, inside a program
Version: $(VERSION)
Requires: seshat-core $(PACKAGES)$(if $(filter yes,$(TLS)), openssl)$(if $(filter yes,$(HTTP)), libmicrohttpd gnutls)$(if $(filter yes,$(LUA)),$(if $(OWN_LUA),, lua5.1-c++))
Cflags: -ffp-contract=off $(DEFINES)$(if $(OWN_LUA), -I$${prefix}/include/seshat/lua)
Libs: -L$${prefix}/lib -lseshat$(if $(OWN_LUA), -lseshat-lua) -pthread
endef
export PC_CORE PC_ALL

# The library shares the daemon's units.
LIBRARY_O := $(call objects,$(LIBRARY_SRCS)) $(UNITS_O)

$(B)/libseshat.a: $(LIBRARY_O)
	@rm -f $@
	@ar rcs $@ $^

# Tests of database.hpp run against the library.
$(B)/unit_tests $(B)/one/database_test $(B)/cluster_tests: $(LIBRARY_O)

.PHONY: install install-program install-test deb uninstall export single-header clean help
install: install-program $(B)/libseshat.a ## install program, library and headers; PREFIX=/usr/local DESTDIR=
	@install -d $(INCDIR) $(PCDIR) $(CMDIR)
	@for header in $(HEADERS:include/%=%); do install -D -m 644 include/$$header $(INCDIR)/$$header; done
	@install -m 644 $(RAFT_PAGE).hpp $(INCDIR)/seshat/admin
	@install -m 644 $(B)/libseshat.a $(if $(OWN_LUA),$(LUA_LIBS)) $(ROOTDIR)/lib
	@$(if $(OWN_LUA),install -D -m 644 -t $(INCDIR)/seshat/lua $(B)/lua/include/*)
	@install -m 644 $(wildcard proto/*.proto proto/*.options) $(ROOTDIR)/share/seshat
	@install -m 644 scripts/seshat-config.cmake scripts/seshat-config-version.cmake $(CMDIR)
	@printf '%s\n' "$$PC_CORE" > $(PCDIR)/seshat-core.pc
	@printf '%s\n' "$$PC_ALL" > $(PCDIR)/seshat.pc
	@chmod 644 $(PCDIR)/seshat-core.pc $(PCDIR)/seshat.pc
	@echo "installed in $(ROOTDIR)"

SERVICE_FILES := lib/systemd/system/seshat.service lib/sysusers.d/seshat.conf
# `seshat generate` makes them from the tables behind --help. Debian has another folder for zsh.
ZSH_DIR   := share/zsh/site-functions
GENERATED := share/man/man1/seshat.1 share/man/man5/seshat.toml.5 $(ZSH_DIR)/_seshat \
               share/bash-completion/completions/seshat.bash share/fish/vendor_completions.d/seshat.fish

install-program: all ## install only what a machine needs to run nodes
	@install -D -m 755 $(DAEMON) $(ROOTDIR)/bin/seshat
	@install -D -m 644 -t $(ROOTDIR)/share/seshat seshat.toml.example LICENSE
	@install -D -m 644 scripts/deploy/seshat.service $(ROOTDIR)/lib/systemd/system/seshat.service
	@sed -i 's|@BINDIR@|$(PREFIX)/bin|' $(ROOTDIR)/lib/systemd/system/seshat.service
	@install -D -m 644 scripts/deploy/sysusers.conf $(ROOTDIR)/lib/sysusers.d/seshat.conf
	@for file in $(GENERATED); do \
	  $(DAEMON) generate $${file##*/} | install -D -m 644 /dev/stdin $(ROOTDIR)/$$file; done

deb: ## build a Debian package in build/deb
	@rm -rf build/deb
	@$(MAKE) install-program PREFIX=/usr DESTDIR=build/deb/root ZSH_DIR=share/zsh/vendor-completions
	@scripts/package-deb build/deb/root $(VERSION) build/deb

uninstall: ## remove installed files
	rm -rf $(INCDIR)/seshat $(ROOTDIR)/share/seshat $(CMDIR)
	rm -f $(ROOTDIR)/bin/seshat $(ROOTDIR)/lib/libseshat.a $(ROOTDIR)/lib/libseshat-lua.a
	rm -f $(PCDIR)/seshat-core.pc $(PCDIR)/seshat.pc $(addprefix $(ROOTDIR)/,$(SERVICE_FILES) $(GENERATED))

install-test: all ## install into an empty folder, and run all examples from there
	@MAKE='$(MAKE)' CXX='$(CXX)' $(PYTHON) -B tests/install/run $(ARGS)

export: $(if $(filter include/seshat/$(PART).hpp,$(COPYABLE)),,$(GEN_HDRS)) ## copy a part with everything it includes: PART=raft|store|kv|... DEST=folder
	@$(if $(and $(PART),$(DEST)),scripts/export part '$(PART)' '$(DEST)',echo "usage: make export PART=raft DEST=folder"; exit 2)

single-header: ## write raft, resp and slots into one header: DEST=build/seshat_core.hpp
	@scripts/export single-header '$(or $(DEST),build/seshat_core.hpp)'

clean: ## remove all build output
	rm -rf build seshat compile_commands.json

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' Makefile
	@echo; sed -n '3,/^#$$/s/^# \{0,1\}//p' Makefile
