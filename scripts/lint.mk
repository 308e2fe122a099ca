# The rules of `make lint`, which checks only what has changed. The Makefile includes them.
# `make check` has time only for the short form, SHORT_LINT=1. It skips clang-tidy, clang's check of the sources,
# the check of each header alone, and the link of two files that include everything.

# Every header comes first, stands alone and may be included twice; those that are made to be copied
# compile in an empty folder with nothing but the standard library; two files that include everything link.
# clang reads a header in two thirds of the time of g++.
HEADER_CXX := $(or $(CLANGXX),$(CXX))
H        := build/headers/$(notdir $(lastword $(HEADER_CXX)))
# Without Lua, the headers of script/ can't be compiled, and nothing includes them.
CHOSEN   := $(if $(SHORT_LINT),,$(HEADERS))
ALONE    := $(filter-out $(if $(filter yes,$(LUA)),,$(H)/add_ons/script/%),$(CHOSEN:include/seshat/%.hpp=$(H)/%.ok))
COPIED   := $(COPYABLE:include/seshat/%.hpp=$(H)/copied/%.ok)
# Without HTTP and Lua.
CXX_PLAIN = $(filter-out -DSESHAT_WITH_%,$(CXX_COMMON))
TWO_UNITS := $(if $(SHORT_LINT),,$(H)/two_units)
HEADER_N := $(words $(ALONE) $(COPIED) $(TWO_UNITS))

header-test: $(TWO_UNITS) $(ALONE) $(COPIED)
	@$(TWO_UNITS)
	@echo "header-test: $(HEADER_N) checks have passed"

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
	@cd $(@:.ok=) && $(HEADER_CXX) -std=c++23 $(WARNINGS) -Werror $(COLOUR) -fsyntax-only copy.cpp
	@touch $@

# The object is linked twice on purpose.
$(H)/two_units: tests/headers/everything.cpp tests/headers/main.cpp $(HEADERS) $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  TWICE $<"
	@$(HEADER_CXX) $(CXX_COMMON) $(CPPFLAGS) -Werror $(COLOUR) -c $< -o $@.o
	@$(HEADER_CXX) $(LDFLAGS) tests/headers/main.cpp $@.o $@.o -o $@ $(LINK_LIBS)

-include $(ALONE:.ok=.d)

# ---- Lint and format -----------------------------------------------------------------------------

# Programs that `make check` does not run. Only clang checks them.
NOT_RUN  := $(SIM_DRIVER) $(SQL_DRIVER) $(FUZZ_DRIVER) $(BENCH_SRCS) $(BUDGET_SRCS)
# src/main.cpp is compiled as one unit here, so it contains all that src/units/ has.
BY_CLANG := $(if $(SHORT_LINT),,$(CLANGXX))
CLANG_OK := $(if $(BY_CLANG),$(patsubst %.cpp,build/lint/clang/%.ok,$(sort $(CXX_SRCS))))
PLAIN_OK := $(if $(BY_CLANG),build/lint/plain/src/main.ok)
TIDY_OK  := $(if $(SHORT_LINT),,$(patsubst %.cpp,build/lint/tidy/%.ok,$(wildcard src/*.cpp)))

.PHONY: lint prepare lint-format lint-layers lint-werror lint-clang lint-tidy format
lint: ## check format, layers, clang-tidy and compiler warnings
	@$(MAKE) prepare
	@$(MAKE) -k lint-format lint-layers lint-tidy header-test lint-werror lint-clang
	@echo "lint: clean"

# Made first, because the parallel makes of `lint` would otherwise make these at the same time.
prepare: $(GEN_HDRS) $(B)/flags

HAS_FORMATTER = [[ $$($(CLANG_FORMAT) --version 2>/dev/null) == *'version 22.'* ]]
NO_FORMATTER := it needs clang-format 22, because other versions format some lines differently

lint-format:
	@if $(HAS_FORMATTER); then $(CLANG_FORMAT) --dry-run -Werror --style=file $(FORMAT_SRCS); \
	else echo "skipped the check of the format: $(NO_FORMATTER)"; fi

lint-layers:
	@$(PYTHON) scripts/check-layers --self-test
	@$(PYTHON) scripts/check-layers
	@$(PYTHON) scripts/check-docs
	@$(PYTHON) scripts/sim-mutants --plant $(B)/planted-mutants

lint-werror:
	@$(MAKE) WERROR=1 objects

.PHONY: objects
objects: $(call objects,$(filter-out $(NOT_RUN),$(CXX_SRCS)))

lint-clang: $(CLANG_OK) $(PLAIN_OK)
lint-tidy: $(TIDY_OK)

tidy = $(CLANG_TIDY) --quiet $(1) -- -x c++ $(CXX_COMMON) 2> >(grep -v 'warnings generated' >&2)

build/lint/clang/%.ok: %.cpp $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  CLANG $<"
	@$(CLANGXX) $(CXX_COMMON) $(if $(filter src/main.cpp,$<),,$(SEPARATE)) -Werror $(COLOUR) -fsyntax-only \
	  -MMD -MP -MF $(@:.ok=.d) -MT $@ $<
	@touch $@

build/lint/plain/%.ok: %.cpp $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  PLAIN $<"
	@$(CLANGXX) $(CXX_PLAIN) -Werror $(COLOUR) -fsyntax-only \
	  -MMD -MP -MF $(@:.ok=.d) -MT $@ $<
	@touch $@

build/lint/tidy/%.ok: %.cpp .clang-tidy $(B)/flags | $(GEN_HDRS)
	@mkdir -p $(@D)
	@echo "  TIDY  $<"
	@$(CXX) $(CXX_COMMON) -MM -MP -MF $(@:.ok=.d) -MT $@ $<
	@$(call tidy,$<)
	@touch $@

# One header alone: make tidy/store/queue
tidy/%: include/seshat/%.hpp $(B)/flags | $(GEN_HDRS)
	@$(call tidy,$<)

-include $(CLANG_OK:.ok=.d) $(PLAIN_OK:.ok=.d) $(TIDY_OK:.ok=.d)

format: ## format all sources with clang-format 22
	@$(HAS_FORMATTER) || { echo "make format: $(NO_FORMATTER)" >&2; exit 1; }
	@$(CLANG_FORMAT) -i --style=file $(FORMAT_SRCS)
