// Rows in memory, for tests of collections. It counts which rows are read and written.
#ifndef SESHAT_TESTS_SUPPORT_COLLECTION_ROWS_HPP
#define SESHAT_TESTS_SUPPORT_COLLECTION_ROWS_HPP

#include <iterator>
#include <map>
#include <set>
#include <string>
#include <string_view>

#include "seshat/base/ordered_map.hpp"

namespace seshat::tests {

class CountingBatch final : public Batch {
 public:
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    read.emplace(key);
    if (cold.contains(key)) return Lookup::kNotInMemory;
    const auto found = rows.find(key);
    if (found == rows.end()) return Lookup::kAbsent;
    value = found->second;
    return Lookup::kFound;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    std::string skip_to;
    for (auto row = rows.lower_bound(from); row != rows.end() && row->first < to;) {
      if (!visit(row->first, row->second, skip_to)) break;
      row = skip_to.empty() ? std::next(row) : rows.lower_bound(skip_to);
      skip_to.clear();
    }
    return Lookup::kFound;
  }
  void put(std::string_view key, std::string_view value) override {
    written.emplace(key);
    rows.insert_or_assign(std::string(key), std::string(value));
  }
  void erase(std::string_view key) override {
    written.emplace(key);
    if (const auto found = rows.find(key); found != rows.end()) rows.erase(found);
  }
  void roll_back() override {}
  void forget_counts() {
    read.clear();
    written.clear();
  }

  std::map<std::string, std::string, std::less<>> rows;
  std::set<std::string, std::less<>> cold;  // only the disk has these
  mutable std::set<std::string, std::less<>> read;
  std::set<std::string, std::less<>> written;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_COLLECTION_ROWS_HPP
