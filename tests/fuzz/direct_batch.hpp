// A batch that changes its map at once, and can take that back: for machines whose every error ends
// the run anyway.
#ifndef SESHAT_TESTS_FUZZ_DIRECT_BATCH_HPP
#define SESHAT_TESTS_FUZZ_DIRECT_BATCH_HPP

#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/kv/state_machine.hpp"
#include "support/memory_store.hpp"

namespace seshat::fuzz {

class DirectBatch final : public Batch {
 public:
  explicit DirectBatch(tests::MemoryMap& map) : map_(map) {}
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return map_.get(key, value);
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return tests::ScannedMap(map_).scan_with_skips(from, to, visit);
  }
  void put(std::string_view key, std::string_view value) override {
    keep(key);
    map_.bytes[std::string(key)] = value;
  }
  void erase(std::string_view key) override {
    keep(key);
    map_.bytes.erase(std::string(key));
  }
  void roll_back() override {
    for (auto& [key, value] : before_) {
      map_.bytes.erase(key);
      if (value) map_.bytes[key] = *value;
    }
    before_.clear();
  }

 private:
  void keep(std::string_view key) {
    const auto found = map_.bytes.find(key);
    const bool there = found != map_.bytes.end();
    before_.try_emplace(std::string(key), there ? std::optional(found->second) : std::nullopt);
  }

  tests::MemoryMap& map_;
  std::map<std::string, std::optional<std::string>> before_;
};

}  // namespace seshat::fuzz

#endif  // SESHAT_TESTS_FUZZ_DIRECT_BATCH_HPP
