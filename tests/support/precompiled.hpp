// The libraries that all tests include. The Makefile compiles them once.
#include "../../src/precompiled/standard.hpp"
#include "support/catch.hpp"
