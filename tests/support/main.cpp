// Catch2's own code, compiled once for every test program, and the result of each test for catch2.py.
#define CATCH_CONFIG_RUNNER
#include <cstdlib>
#include <iostream>

#include "support/catch.hpp"
#include "support/skips.hpp"

#ifdef __SANITIZE_THREAD__
#include <sanitizer/common_interface_defs.h>
#endif

namespace {

#if __has_include(<catch2/catch.hpp>)
using ListenerBase = Catch::TestEventListenerBase;
#else
using ListenerBase = Catch::EventListenerBase;
#endif

class ResultPrinter final : public ListenerBase {
 public:
  using ListenerBase::ListenerBase;

  void testCaseStarting(const Catch::TestCaseInfo& test) override {
    seshat::tests::test_is_skipped = false;
    name_ = test.name;
  }
  void testCaseEnded(const Catch::TestCaseStats& stats) override {
    if (std::getenv("PYTEST_CURRENT_TEST") == nullptr) return;
    const char* verdict = seshat::tests::test_is_skipped ? "skipped" : "passed";
    if (stats.totals.assertions.failed != 0) verdict = "failed";
    std::cout << "\n==> " << verdict << ": " << name_ << std::endl;
  }

 private:
  std::string name_;
};

}  // namespace

CATCH_REGISTER_LISTENER(ResultPrinter)

int main(int argc, char* argv[]) {
#ifdef __SANITIZE_THREAD__
  // To match its first race with tests/tsan.supp, ThreadSanitizer loads all symbols, and blocks other
  // threads for seconds. That must not happen during a test.
  char name[8];
  __sanitizer_symbolize_pc(__builtin_return_address(0), "%f", name, sizeof(name));
#endif
  return Catch::Session().run(argc, argv);
}
