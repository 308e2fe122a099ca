# Seshat. `make help` lists the usual targets; everything that is built goes under build/.
#
#   make HTTP=no            without libmicrohttpd, and so without metrics, health probes and the live page
#   make JEMALLOC=no        with the system's malloc, even if jemalloc is installed
#   make LUA=no             without Lua, and so without scripts (EVAL)
#   make LUA_SRC=FOLDER     with Lua built from FOLDER, the unpacked lua-5.1.5.tar.gz (default: ./lua-5.1.5)
#   make CXX=clang++        another compiler (g++ 16 or clang 22, or newer); objects in build/clang
#   make CCACHE=            without ccache, which is used if it is installed
#   make VARIANT=optimized  with -O2 instead of -O1, as in packages
#   make VARIANT=asan all   a daemon with the sanitizers of `make asan`; also tsan
#   make test/store/queue   build and run tests/unit/store/queue_test.cpp alone
#   make example/throttle   build docs/examples/throttle.cpp, a server with an add-on, in build/release/examples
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

# In the environment of scripts/environment.yml, nothing comes from the system.
CONDA := $(if $(wildcard $(CONDA_PREFIX)/lib/pkgconfig/rocksdb.pc),$(CONDA_PREFIX))
ifneq ($(CONDA),)
export PKG_CONFIG_LIBDIR := $(CONDA)/lib/pkgconfig:$(CONDA)/share/pkgconfig
LUA_SRC       ?= $(CONDA)/share/seshat-sources/lua-5.1.5
NANOPB        ?= $(wildcard $(CONDA)/bin/nanopb_generator.py)
NANOPB_CFLAGS ?=
PYTHON        ?= python3
endif
LUA_SRC  ?= $(wildcard lua-5.1.5)

PYTHON       ?= $(firstword $(wildcard /usr/bin/python3) python3)
CLANGXX      ?= $(shell command -v clang++-22 || command -v clang++ || true)
CLANG_FORMAT ?= $(shell command -v clang-format-22 || echo clang-format)
CLANG_TIDY   ?= $(shell command -v clang-tidy-22 || echo clang-tidy)
PKG_CONFIG   ?= pkg-config
CCACHE       ?= $(shell command -v ccache || true)

# ---- Sources -------------------------------------------------------------------------------------

HEADERS       := $(sort $(shell find include -name '*.hpp'))
# The headers that promise it. scripts/check-layers reads the same promise.
COPYABLE      := $(shell grep -lE 'Copy: +this file alone; it needs only the standard library' $(HEADERS))
# In this order, two processors finish at about the same time.
UNITS         := $(patsubst %,src/units/%.cpp,server node sql network commands storage)
DAEMON_SRCS   := $(UNITS) src/main.cpp src/rocksdb_checksums.cpp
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
GEN           := build/gen
# Tests that need the same headers are compiled as one unit, because most of the time goes into headers. That
# is why each test file has a namespace of its own.
# `make test` compiles only core, peer and crash. The tests that include RocksDB are in parts.
tests_in       = $(sort $(wildcard $(foreach part,$(1),tests/unit/$(part)/*_test.cpp)))
TESTS_core    := $(call tests_in,raft kv script server) $(patsubst %,tests/unit/%_test.cpp,raft kv resp slots)
TESTS_peer    := $(filter-out %/snapshot_exchange_test.cpp %/backups_test.cpp,$(call tests_in,cluster peer node))
TESTS_parts   := $(filter-out $(TESTS_core) $(TESTS_peer),$(UNIT_SRCS) $(FUZZ_SRCS))
TESTS_sim     := $(SIM_SRCS)
TESTS_crash   := tests/cluster/harness.cpp tests/cluster/crash_test.cpp
TESTS_cluster := $(filter-out $(TESTS_crash),$(filter %_test.cpp,$(CLUSTER_SRCS)))
unity          = $(patsubst %,$(GEN)/unity/%.cpp,$(1))
CORE_UNITY    := $(call unity,core peer)
OTHER_UNITY   := $(call unity,parts)
UNITY_SRCS    := $(OTHER_UNITY) $(CORE_UNITY)
SIM_UNITY     := $(call unity,sim)
CLUSTER_UNITY := $(call unity,cluster crash)
SHIM_SRCS     := $(sort $(wildcard tests/cluster/*_shim.c))
ALL_ADD_ONS   := $(wildcard tests/support/add_ons.cpp)
EXAMPLE_SRCS  := $(wildcard docs/examples/small_server.cpp docs/examples/throttle.cpp)
CATCH_MAIN    := $(wildcard tests/support/main.cpp)
CXX_SRCS      := $(DAEMON_SRCS) $(LIBRARY_SRCS) $(EXAMPLE_SRCS) $(ALL_ADD_ONS) $(CATCH_MAIN) $(UNITY_SRCS) $(SIM_UNITY) $(SIM_DRIVER) \
                   $(SQL_DRIVER) $(FUZZ_DRIVER) $(CLUSTER_UNITY) $(BENCH_SRCS) $(BUDGET_SRCS) $(wildcard tests/hosts/*.cpp)
FORMAT_SRCS   := $(HEADERS) $(sort $(wildcard src/*.c src/*.cpp src/*/*.?pp docs/examples/*.cpp docs/learn/*/*.?pp tests/*/*.cpp tests/*/*.hpp tests/*/*.c \
                   tests/*/*/*.cpp tests/*/*/*.hpp))

# ---- Flags ---------------------------------------------------------------------------------------

CXX_VERSION := $(shell $(CXX) --version 2>/dev/null | head -n 1)
CLANG := $(findstring clang,$(CXX_VERSION))
B     := build/$(if $(CLANG),$(patsubst release-clang,clang,$(VARIANT)-clang),$(VARIANT))

# -O2 takes half as long again to compile.
FLAGS_release := -O1
FLAGS_optimized := -O2
# The counters are in a mapped file, so they survive kill -9.
FLAGS_coverage := -O1 -fprofile-instr-generate -fcoverage-mapping -mllvm -runtime-counter-relocation -Wno-unused-command-line-argument
# Sanitizers confuse g++'s -Wmaybe-uninitialized; the release build keeps it.
SANITIZED     := -O1 -g1 -fno-omit-frame-pointer -Wno-maybe-uninitialized
FLAGS_asan    := $(SANITIZED) -fsanitize=address,undefined -fno-sanitize-recover=all
FLAGS_tsan    := $(SANITIZED) -fsanitize=thread $(if $(CLANG),,-Wno-tsan)
# toml++ is compiled in, so that libFuzzer sees where its branches lead; asan does without that.
FLAGS_fuzz    := -O1 -g1 -fno-omit-frame-pointer -fsanitize=fuzzer-no-link,address,undefined \
                   -fno-sanitize-recover=all -UTOML_SHARED_LIB -UTOML_HEADER_ONLY -DTOML_HEADER_ONLY=1
ifeq ($(FLAGS_$(VARIANT)),)
$(error no such variant: VARIANT=$(VARIANT); there are release, optimized, asan, tsan and, by clang, coverage and fuzz)
endif

# pkg-config takes a second (gRPC needs 100 libraries), so its output is kept in a file. Targets that build
# nothing themselves do not read it: `make deps` must work before pkg-config is installed.
REQUIRED  := rocksdb grpc++ libzstd openssl
NO_BUILD  := default help deps run cluster test bench check check-rest portable-test lint lint-format \
               lint-layers asan tsan coverage fuzz format uninstall clean export single-header sim-show lesson exercise \
               slides learn-links release deb archive
ifneq ($(filter-out $(NO_BUILD),$(MAKECMDGOALS)),)
include build/packages.mk
endif
# The file is made again when a package is added, too. Its .pc file has the old date of the package.
PC_FILES   := $(wildcard $(foreach p,$(REQUIRED) tomlplusplus catch2 libmicrohttpd lua5.1-c++ jemalloc, \
                $(addsuffix /$p.pc,/usr/lib*/pkgconfig /usr/lib/*/pkgconfig /usr/share/pkgconfig \
                  /usr/local/*/pkgconfig /opt/homebrew/*/pkgconfig $(subst :, ,$(PKG_CONFIG_PATH)))))
PKG_SEARCH := $(strip $(PKG_CONFIG) $(PKG_CONFIG_LIBDIR) $(PC_FILES))
ifneq ($(PKG_SEARCH),$(or $(PKG_SEARCHED),$(PKG_SEARCH)))
build/packages.mk: FORCE
endif
build/packages.mk: scripts/find-packages $(PC_FILES)
	@mkdir -p $(@D)
	@{ echo "PKG_SEARCHED := $(PKG_SEARCH)"; $< '$(PKG_CONFIG)' $(REQUIRED); } > $@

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
# Only the program uses jemalloc. The library leaves that choice to its user, and sanitizers have their own allocator.
JEMALLOC  ?= $(if $(filter release optimized,$(VARIANT)),yes,no)
ALLOCATOR := $(if $(filter yes,$(JEMALLOC)),$(JEMALLOC_LIBS))

# Except on Debian 12, nanopb's headers have a folder of their own.
NANOPB_CFLAGS ?= $(addprefix -isystem ,$(wildcard /usr/include/nanopb /usr/local/include/nanopb \
                   /opt/homebrew/include/nanopb))
NANOPB_LIBS   ?= -lprotobuf-nanopb
NANOPB        ?= $(shell command -v nanopb_generator.py || command -v nanopb_generator || true)

# Debian's Abseil, which gRPC includes, includes <ciso646>. That header has nothing but a #warning, so skip it.
WARNINGS   := -Wall -Wextra -Wpedantic -D_GLIBCXX_CISO646
# conda's g++ was built for an old glibc, so its condition variables wait by the time of day. If someone sets the clock
# back by an hour, each timer then pauses for an hour. This macro makes them use the monotonic clock.
STEADY_WAITS := $(if $(shell getconf GNU_LIBC_VERSION 2>/dev/null),-D_GLIBCXX_USE_PTHREAD_COND_CLOCKWAIT)
DEFINES    := -DASIO_STANDALONE -DASIO_NO_DEPRECATED $(STEADY_WAITS) \
                $(if $(filter yes,$(HTTP)),-DSESHAT_WITH_HTTP) $(if $(filter yes,$(LUA)),-DSESHAT_WITH_LUA)
INCLUDES    = -Iinclude -I$(GEN) $(patsubst -I%,-isystem %,$(PKG_CFLAGS) $(HTTP_CFLAGS) $(LUA_CFLAGS)) \
                $(NANOPB_CFLAGS)
# Without contraction: a * b + c must have the same result on every processor.
CXX_COMMON  = -std=c++23 -ffp-contract=off $(WARNINGS) $(DEFINES) $(INCLUDES) -Itests
CXX_FLAGS   = $(CXX_COMMON) $(FLAGS_$(VARIANT)) $(EXTRA) -pthread $(CPPFLAGS) $(CXXFLAGS)
CORE_LIBS   = $(NANOPB_LIBS) $(CRYPTO_LIBS) $(if $(filter yes,$(LUA)),$(LUA_LIBS))
LINK_LIBS   = $(PKG_LIBS) $(if $(filter yes,$(HTTP)),$(HTTP_LIBS)) $(CORE_LIBS) -pthread $(LDLIBS)
# Diagnostics pass through a file, so colour has to be asked for; it is no part of the flags' stamp.
COLOUR     := $(if $(MAKE_TERMERR),-fdiagnostics-color=always)
# The same is true for this. Where each processor has 6 GB, g++ collects less garbage, which saves a tenth of its time.
AMPLE      := $(shell awk -v cores="$$(nproc 2>/dev/null)" '/^MemAvailable/ && $$2 > cores * 6e6' /proc/meminfo 2>/dev/null)
LIMITED    := $(shell grep -s '^[0-9]' /sys/fs/cgroup/memory.max)
LAZY_GC    := $(if $(CLANG)$(LIMITED),,$(if $(AMPLE),--param ggc-min-heapsize=1500000))

objects  = $(patsubst %,$(B)/%.o,$(basename $(1)))
PROTO_HDR := $(GEN)/seshat/format/proto.hpp
RAFT_PAGE := $(GEN)/seshat/add_ons/http/page
GEN_HDRS := $(PROTO_HDR) $(RAFT_PAGE).hpp $(OWN_LUA)
MAIN_O  := $(call objects,$(CATCH_MAIN))
UNITS_O    := $(call objects,$(UNITS))
SESHAT_O   := $(UNITS_O) $(call objects,$(ALL_ADD_ONS))  # for test programs
EXAMPLES   := $(EXAMPLE_SRCS:docs/%.cpp=$(B)/%)
COMMANDS_O := $(B)/src/units/commands.o  # it needs neither RocksDB nor gRPC
SHIMS   := $(patsubst tests/cluster/%.c,$(B)/%.so,$(SHIM_SRCS))

CORE_BIN    := $(B)/core_tests
UNIT_BIN    := $(B)/unit_tests
CRASH_BIN   := $(B)/crash_tests
IO_BIN      := $(B)/portable_tests
PORTABLE_O  := $(B)/portable/tests/unit/server/io_threads_test.o
SIM_BIN     := $(if $(filter tsan,$(VARIANT)),,$(B)/sim_tests)# the simulator has only one thread
CLUSTER_BIN := $(B)/cluster_tests
BUDGET_BIN  := $(B)/budget
DAEMON      := $(B)/seshat

# ---- Building ------------------------------------------------------------------------------------

# $(call first_build,<file>,<what>,<how long>): says so if <file> has to be built for the first time.
first_build = [ -e $(1) ] || echo "building $(2): the first time takes $(3) on two cores ..."
install_libraries = { [ -n "$(NANOPB)" ] && $(PKG_CONFIG) --exists $(REQUIRED); } 2>/dev/null || scripts/deps.sh --build-only

.PHONY: default all deps run cluster
default:
	@[ -e $(DAEMON) -a -z "$(CONDA)" ] || $(install_libraries)
	@$(call first_build,$(DAEMON),Seshat,2 to 4 minutes)
	@$(MAKE) all

all: $(DAEMON) ## build ./seshat; plain `make` first installs the libraries if they are missing
	@[ $(DAEMON) -ef seshat ] || ln -f $(DAEMON) seshat

deps: ## install the packages for all checks; outside Debian and Ubuntu, print their names
	@scripts/deps.sh

FOR_APPLICATIONS = $(if $(filter-out 0 no,$(APPLICATIONS)),--applications)
WITH_SQL         = $(filter-out 0 no,$(SQL))

run: ## install missing packages, build, and start one node on port 6379
	@scripts/deps.sh --run $(if $(WITH_SQL),--with-sql)
	@$(call first_build,$(DAEMON),Seshat,2 to 4 minutes)
	@$(MAKE) all
	@exec ./seshat $(FOR_APPLICATIONS) $(if $(WITH_SQL),--sql.enabled true) $(ARGS)

cluster: ## the same with NODES=3 nodes and SHARDS=1 shards; Ctrl-C stops them all
	@scripts/deps.sh --run $(if $(WITH_SQL),--with-sql)
	@$(call first_build,$(DAEMON),Seshat,2 to 4 minutes)
	@$(MAKE) all
	@exec scripts/cluster --nodes $(NODES) --shards $(SHARDS) $(FOR_APPLICATIONS) $(if $(WITH_SQL),--sql) $(ARGS)

# A warning in an object of an earlier build is kept in a file next to it; -Werror compiles such an object again.
ifneq ($(WERROR),)
$(shell find $(B) -name '*.warn' -size +0 2>/dev/null | while read -r w; do rm -f "$$w" "$${w%.warn}.o"; done)
endif

FLAGS_ID = $(strip $(CXX) $(CXX_VERSION) | $(CXX_FLAGS))
LINK_ID  = $(LDFLAGS) | $(LINK_LIBS) $(CATCH_LIBS) $(ALLOCATOR)

define TOOLCHAIN_PROBE
#if defined(__clang__) ? __clang_major__ < 22 : __GNUC__ < 16
#error "Seshat needs g++ 16 or clang 22, or newer. Name one with CXX=, or use conda: see scripts/environment.yml"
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

# Huge pages make compilers faster.
$(B)/%.o: export GLIBC_TUNABLES := glibc.malloc.hugetlb=1
lint install-test learn-test: export GLIBC_TUNABLES := glibc.malloc.hugetlb=1

define object
	@mkdir -p $(@D)
	@echo "  CXX   $@"
	@$(call compile,$(CCACHE) $(CXX) $(CXX_FLAGS) $(PCH) $(if $(WERROR),-Werror) $(COLOUR) $(LAZY_GC) -MMD -MP -c $< -o $@)
endef
$(B)/%.o: %.cpp $(B)/flags | $(GEN_HDRS)
	$(object)
# src/units/ compiles the parts of a node, each once and in parallel. Test programs link these objects, so they compile
# only what they test themselves.
SEPARATE := -DSESHAT_SEPARATE_UNITS
TESTS_O  := $(call objects,$(UNITY_SRCS) $(CLUSTER_UNITY) $(UNIT_SRCS))
SIM_O    := $(call objects,$(SIM_UNITY) $(SIM_DRIVER) $(SQL_DRIVER))
BUDGET_O := $(call objects,$(BUDGET_SRCS))
$(B)/src/%.o: private EXTRA := $(SEPARATE)
$(TESTS_O): private EXTRA := $(SEPARATE) -Og
$(B)/docs/examples/%.o: private EXTRA := $(SEPARATE) -Og
$(call objects,$(ALL_ADD_ONS)): private EXTRA := $(if $(filter fuzz,$(VARIANT)),,$(SEPARATE))
$(SIM_O): private EXTRA := $(SEPARATE)
$(BUDGET_O): private EXTRA := $(SEPARATE) -O2
$(call objects,$(BENCH_SRCS)): private EXTRA := -O2
$(MAIN_O): private EXTRA := -O0

# Precompiled headers: the compiler takes x.hpp.gch in place of x.hpp. It must have the same -O as the object, or g++ may
# crash. -fpch-preprocess and the variable are for ccache.
# clang does without them, because it would refuse them after each upgrade of a library.
ifeq ($(CLANG),)
PCH = $(if $(USES),-include $(basename $(USES)) -fpch-preprocess)
export CCACHE_SLOPPINESS := pch_defines,time_macros
STANDARD_PCH := $(B)/src/precompiled/standard.hpp.gch
ASIO_PCH     := $(B)/src/precompiled/asio.hpp.gch
TESTS_PCH    := $(B)/tests/support/precompiled.hpp.gch
$(UNITS_O) $(B)/src/main.o $(SIM_O): $(STANDARD_PCH) $(ASIO_PCH)
$(UNITS_O) $(SIM_O): private USES := $(STANDARD_PCH)
$(B)/src/main.o $(patsubst %,$(B)/src/units/%.o,server network sql): private USES := $(ASIO_PCH)
$(TESTS_O): $(TESTS_PCH)
$(filter-out %/crash.o,$(TESTS_O)): private USES := $(TESTS_PCH)
$(TESTS_PCH): private EXTRA := -Og
$(TESTS_PCH): tests/support/catch.hpp
# With one target to wait for, make starts the objects in their order.
.PHONY: precompiled
$(UNITS_O) $(B)/src/main.o $(TESTS_O): | precompiled
precompiled: $(ASIO_PCH) $(STANDARD_PCH) $(if $(filter quick-test,$(MAKECMDGOALS)),$(TESTS_PCH))
endif

$(B)/%.hpp.gch: %.hpp src/precompiled/standard.hpp $(B)/flags
	@mkdir -p $(@D)
	@echo "  PCH   $<"
	@echo '#include "../../../../$<"' > $(basename $@)
	@$(CCACHE) $(CXX) $(CXX_FLAGS) -x c++-header -c $(basename $@) -o $@

# Writes its input to the target, but keeps the date of a target that has not changed.
update = { mkdir -p $(@D); new=$@.$$$$; cat > $$new; if cmp -s $$new $@; then rm $$new; else mv $$new $@; fi; }

$(GEN)/unity/%.cpp: FORCE
	@printf '#include "%s"\n' $(TESTS_$*:tests/%=%) | $(update)

$(PROTO_HDR): proto/seshat.proto proto/seshat.options scripts/build-proto
	@mkdir -p $(@D)
	@echo "  PROTO $<"
	@[ -n "$(NANOPB)" ] || { echo "nanopb's generator is missing: run scripts/deps.sh --build-only" >&2; exit 1; }
	@scripts/build-proto $(NANOPB) $@

# The page that shows Raft at work: as a file, and as a header. It quotes raft.hpp.
$(RAFT_PAGE).html $(RAFT_PAGE).hpp: scripts/build-page include/seshat/raft.hpp $(wildcard include/seshat/add_ons/http/page/*)
	@mkdir -p $(@D)
	@echo "  PAGE  $@"
	@scripts/build-page $(patsubst .%,%,$(suffix $@)) $@

$(OWN_LUA): scripts/build-lua $(B)/flags
	@echo "  LUA   $(LUA_SRC)"
	@scripts/build-lua '$(LUA_SRC)' $(B)/lua $(CXX) $(CXXFLAGS)

$(B)/%_shim.so: tests/cluster/%_shim.c $(B)/flags
	@echo "  SHIM  $@"
	@$(CXX) -x c -std=gnu23 -O2 -fPIC -shared $< -o $@ -ldl

# Of a function that several objects contain, the linker keeps the first copy. Tests are compiled with less
# optimisation, so the units come before them. For the program, the order does not matter.
FIRST_O := $(BUDGET_O) $(UNITS_O)
# A program appears only when it is complete, because `make check` runs tests while it links others.
link = @echo "  LINK  $@"; $(CXX) $(FLAGS_$(VARIANT)) $(CXXFLAGS) $(LDFLAGS) \
         $(filter $^,$(FIRST_O)) $(filter-out $(FIRST_O),$(filter %.o,$^)) $(1) -o $@.new && mv -f $@.new $@

NO_LUA := this build has no Lua, and so no scripts (EVAL): install liblua5.1-0-dev, or unpack \
            https://www.lua.org/ftp/lua-5.1.5.tar.gz in this folder

$(B)/seshat: $(call objects,$(DAEMON_SRCS)) $(B)/link-flags
	$(call link,$(ALLOCATOR) $(LINK_LIBS))
	@$(if $(filter yes,$(LUA)),,echo "$(NO_LUA)")
$(CORE_BIN): $(call objects,$(CORE_UNITY)) $(MAIN_O) $(SESHAT_O) $(B)/link-flags
	$(call link,$(CATCH_LIBS) $(LINK_LIBS))
$(UNIT_BIN): $(MAIN_O) $(call objects,$(OTHER_UNITY)) $(SESHAT_O) $(B)/link-flags
	$(call link,$(CATCH_LIBS) $(LINK_LIBS))
$(CRASH_BIN): $(MAIN_O) $(call objects,$(call unity,crash)) $(B)/link-flags
	$(call link,$(CATCH_LIBS) $(LINK_LIBS))
# The tests of client sockets again, with the code for systems without epoll.
$(B)/portable/%.o: private EXTRA := -DSESHAT_NO_EPOLL -Og
$(B)/portable/%.o: %.cpp $(B)/flags | $(GEN_HDRS)
	$(object)
$(B)/portable_tests: $(MAIN_O) $(PORTABLE_O) $(B)/link-flags
	$(call link,$(CATCH_LIBS) $(LINK_LIBS))
$(B)/sim_tests: $(MAIN_O) $(call objects,$(SIM_UNITY)) $(SESHAT_O) $(B)/link-flags
	$(call link,$(CATCH_LIBS) $(LINK_LIBS))
# One program for random, replayed and shrunk runs; the fixed seeds of `make unit-test` are tests/sim/*.cpp.
$(B)/sim: $(call objects,$(SIM_DRIVER)) $(SESHAT_O) $(B)/link-flags
	$(call link,$(LINK_LIBS))
$(B)/sim_sql: $(call objects,$(SQL_DRIVER)) $(COMMANDS_O) $(B)/link-flags
	$(call link,$(CORE_LIBS) -pthread $(LDLIBS))
$(B)/fuzz: $(call objects,$(filter %_target.cpp,$(FUZZ_SRCS)) $(FUZZ_DRIVER) $(ALL_ADD_ONS)) $(B)/link-flags
	$(call link,-fsanitize=fuzzer $(LINK_LIBS))
$(B)/cluster_tests: $(MAIN_O) $(call objects,$(CLUSTER_UNITY)) $(SESHAT_O) $(B)/link-flags
	$(call link,$(CATCH_LIBS) $(LINK_LIBS))
$(B)/bench_load: $(call objects,$(BENCH_SRCS)) $(B)/link-flags
	$(call link,$(PKG_LIBS) -pthread $(LDLIBS))
$(B)/relay: $(B)/tests/hosts/relay.o $(B)/link-flags
	$(call link)
# Without debug information: callgrind needs only names, and valgrind 3.19 can't read clang's DWARF 5.
$(B)/budget: $(call objects,$(BUDGET_SRCS)) $(SESHAT_O) $(B)/link-flags
	$(call link,-Xlinker -S $(LINK_LIBS))
$(B)/one/%_test: $(MAIN_O) $(B)/tests/unit/%_test.o $(SESHAT_O) $(B)/link-flags
	@mkdir -p $(@D)
	$(call link,$(CATCH_LIBS) $(LINK_LIBS))
$(B)/examples/%: $(B)/docs/examples/%.o $(UNITS_O) $(B)/link-flags
	@mkdir -p $(@D)
	$(call link,$(LINK_LIBS))
example/%: $(B)/examples/% ;

-include $(patsubst %.o,%.d,$(call objects,$(CXX_SRCS) $(UNIT_SRCS) $(FUZZ_SRCS)) $(PORTABLE_O))
.SECONDARY:

include tests/targets.mk scripts/lint.mk

# For editors and other clang tools. It lists the test files themselves, not the units that include them.
EDITED_SRCS := $(filter-out $(GEN)/%,$(CXX_SRCS)) $(UNIT_SRCS) $(FUZZ_SRCS) $(SIM_SRCS) $(CLUSTER_SRCS) \
                 $(wildcard docs/examples/*.cpp docs/learn/lab/*.cpp tests/compat/*.cpp)
compile_commands.json: $(GEN_HDRS) FORCE
	@{ sep='['; for f in $(EDITED_SRCS); do \
	  printf '%s\n{"directory": "%s", "file": "%s", "command": "%s"}' "$$sep" '$(CURDIR)' $$f \
	    '$(CXX) $(CXX_FLAGS) -DSESHAT_SEPARATE_UNITS -c '$$f; sep=','; done; printf '\n]\n'; } > $@

# ---- Installing ----------------------------------------------------------------------------------

VERSION = $(shell awk '/define SESHAT_VERSION_(MAJOR|MINOR|PATCH)/ { v = v s $$3; s = "." } END { print v }' include/seshat/version.hpp)
INSTALL = DESTDIR='$(DESTDIR)' PREFIX='$(PREFIX)' VERSION=$(VERSION) OWN_LUA=$(OWN_LUA) scripts/install
REQUIRES = $(PACKAGES) $(if $(filter yes,$(HTTP)),libmicrohttpd gnutls)
# Lua's own .pc file names its shared library.
system_lua = $(if $(filter yes,$(LUA)),$(if $(OWN_LUA),,$(1)))

# The library shares the daemon's units.
LIBRARY_O := $(call objects,$(LIBRARY_SRCS)) $(UNITS_O)

$(B)/libseshat.a: $(LIBRARY_O)
	@rm -f $@
	@ar rcs $@ $^

# Tests of database.hpp run against the library.
$(B)/unit_tests $(B)/one/database_test $(B)/cluster_tests: $(LIBRARY_O)

.PHONY: install install-program deb archive release uninstall export single-header clean help
install: install-program $(B)/libseshat.a ## install program, library and headers; PREFIX=/usr/local DESTDIR=
	@$(INSTALL) library $(B) '$(REQUIRES)' '$(NANOPB_CFLAGS) $(DEFINES) $(call system_lua,$(LUA_CFLAGS))' \
	  '$(NANOPB_LIBS) $(call system_lua,-L$(dir $(LUA_LIBS)) -l:$(notdir $(LUA_LIBS)))'

# Install only what a machine needs to run nodes.
install-program: $(DAEMON)
	@$(INSTALL) program $(B)

deb: ## build a Debian package for this system in build/deb; VARIANT=release builds faster
	@scripts/deps.sh --build-only --with-packaging
	@rm -rf build/deb
	@$(MAKE) install-program PREFIX=/usr DESTDIR=build/deb/root ZSH_DIR=share/zsh/vendor-completions \
	  $(if $(filter file,$(origin VARIANT)),VARIANT=optimized)
	@scripts/package-deb build/deb/root $(VERSION) build/deb

archive: ## build an archive that runs on any Linux in build/archive; VARIANT=release builds faster
	@scripts/deps.sh --build-only --with-packaging
	@rm -rf build/archive
	@$(MAKE) install-program PREFIX=/usr/local DESTDIR=build/archive/root $(if $(filter file,$(origin VARIANT)),VARIANT=optimized)
	@CXX='$(CXX)' LUA_SRC='$(LUA_SRC)' $(PYTHON) -B scripts/package-archive build/archive/root/usr/local $(VERSION) build/archive

# Build the packages, the source archive, the Helm chart and the single headers in build/dist; ARGS=--help.
release:
	@VERSION=$(VERSION) scripts/release $(ARGS)

# Remove installed files.
uninstall:
	@$(INSTALL) remove

# Copy a part with everything it includes: PART=raft|store|kv|... DEST=folder.
export: $(if $(filter $(COPYABLE) include/seshat/service.hpp,include/seshat/$(PART).hpp),,$(GEN_HDRS))
	@$(if $(and $(PART),$(DEST)),NANOPB_CFLAGS='$(NANOPB_CFLAGS)' STEADY_WAITS=$(STEADY_WAITS) \
	  scripts/export part '$(PART)' '$(DEST)',echo "usage: make export PART=raft DEST=folder"; exit 2)

# Write raft, resp and slots into one header: DEST=build/seshat_core.hpp. PART=service adds service.hpp.
single-header:
	@scripts/export single-header '$(or $(DEST),build/seshat_$(or $(PART),core).hpp)' $(PART)

clean: ## remove all build output
	rm -rf build seshat compile_commands.json

help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-14s %s\n", $$1, $$2 }' Makefile tests/targets.mk scripts/lint.mk
	@echo; echo "  tests/README.md has the other tests, and docs/embedding.md the targets that export headers."
	@echo; sed -n '3,/^#$$/s/^# \{0,1\}//p' Makefile
