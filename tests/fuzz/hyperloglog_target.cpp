// An element, a line end, and a value as SET or RESTORE may have stored it. Claims: any value can
// be read and added to; a sound one stays sound, and has the same registers in both encodings.
#include "seshat/add_ons/types/hyperloglog.hpp"

#include <algorithm>
#include <memory>
#include <string_view>

#include "fuzz/target.hpp"

namespace seshat::fuzz {
namespace {

using Registers = HyperLogLog::Registers;

// Null: the value is damaged.
std::unique_ptr<Registers> registers_of(std::string_view bytes) {
  const Exact value(bytes);
  check(HyperLogLog::has_valid_header(value.view()), "a HyperLogLog must remain one");
  auto registers = std::make_unique<Registers>();
  return HyperLogLogView(value.view()).merge_into(*registers) ? std::move(registers) : nullptr;
}

}  // namespace

void hyperloglog(std::string_view input) {
  const std::size_t end = std::min(input.find('\n'), input.size());
  const Exact element(input.substr(0, end));
  const Exact value(input.substr(std::min(end + 1, input.size())));
  if (!HyperLogLog::has_valid_header(value.view())) return;
  const auto before = registers_of(value.view());
  HyperLogLog counter(value.view());
  const HyperLogLog::UpdateResult change = counter.add(element.view());
  const auto after = registers_of(counter.bytes());
  if (before == nullptr) return;
  check(change != HyperLogLog::UpdateResult::kDamaged && after != nullptr,
        "a sound value must stay sound");
  check((change == HyperLogLog::UpdateResult::kChanged) == (*before != *after),
        "a change must change a register, and nothing else may");
  (void)estimate_cardinality(*after);
  check(counter.add(element.view()) == HyperLogLog::UpdateResult::kUnchanged,
        "an element counts once");
  check(counter.make_dense() && *registers_of(counter.bytes()) == *after,
        "the dense value must have the same registers");
  HyperLogLog merged;
  check(merged.merge_registers(*after, false) && *registers_of(merged.bytes()) == *after,
        "merging must lead to the same registers");
}

}  // namespace seshat::fuzz
