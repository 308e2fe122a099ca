// SPDX-License-Identifier: Apache-2.0
// seshat/collections/sorted_set.hpp - SortedSet: members with scores, in the order of their scores.
//
//   set.put("ann", 3, {})   set.score("ann") ──> 3   set.rank_and_score("ann") ──> {0, 3}
//
// Scores are doubles without NaN; -0 becomes 0. Members with equal scores are ordered byte by byte.
//
// Errors:  after the last call, check failed(); see collections/page_rows.hpp.
// Threads: the same rules as for PageRows.
#ifndef SESHAT_COLLECTIONS_SORTED_SET_HPP
#define SESHAT_COLLECTIONS_SORTED_SET_HPP

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>
#include <limits>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/ordered_map.hpp"
#include "seshat/collections/collection.hpp"
#include "seshat/collections/page_rows.hpp"
#include "seshat/collections/tree.hpp"

namespace seshat::collections {

// Returns an element's key: the score as 8 bytes that sort in numeric order, then the member.
[[nodiscard]] inline std::string encode_score_and_member(double score, std::string_view member) {
  constexpr std::uint64_t kSignBit = 1ULL << 63;
  const std::uint64_t bits = std::bit_cast<std::uint64_t>(score == 0 ? 0.0 : score);
  std::string key;
  key.reserve(kEncodedScoreBytes + member.size());
  append_big_endian(key, (bits & kSignBit) != 0 ? ~bits : bits | kSignBit, kEncodedScoreBytes);
  key += member;
  return key;
}
// Decodes the score at the start of `bytes` from its order-preserving encoding.
[[nodiscard]] inline double decode_sortable_score(std::string_view bytes) {
  constexpr std::uint64_t kSignBit = 1ULL << 63;
  const std::uint64_t bits = read_big_endian(bytes.substr(0, kEncodedScoreBytes));
  return std::bit_cast<double>((bits & kSignBit) != 0 ? bits ^ kSignBit : ~bits);
}

class SortedSet {
 public:
  SortedSet(const OrderedMap& map, std::string_view encoded_set)
      : elements_(map, encoded_set, ElementOrder::kScore) {}
  SortedSet(Batch& batch, std::string_view encoded_set, Collection::IdAllocator allocate_id)
      : elements_(batch, encoded_set, ElementOrder::kScore, std::move(allocate_id)) {}

  // Returns the underlying collection. member_of() and score_of() decode its elements.
  [[nodiscard]] Collection& collection() { return elements_; }
  [[nodiscard]] static std::string_view member_of(const Element& element) {
    return element.key.substr(std::min(kEncodedScoreBytes, element.key.size()));
  }
  [[nodiscard]] static double score_of(const Element& element) {
    return collections::decode_sortable_score(element.key);
  }
  [[nodiscard]] bool failed() const { return elements_.failed(); }
  [[nodiscard]] std::uint64_t size() const { return elements_.size(); }
  [[nodiscard]] bool empty() const { return elements_.empty(); }

  [[nodiscard]] std::optional<double> score(std::string_view member);
  struct RankAndScore {
    std::uint64_t rank;
    double score;
  };
  // Returns a member's rank and score. In a large set, this call costs one more search than
  // score().
  [[nodiscard]] std::optional<RankAndScore> rank_and_score(std::string_view member);
  // Returns how many members have a score below `score`. Also counts the members that have exactly
  // that score and sort before `member`.
  [[nodiscard]] std::uint64_t count_scores_below(double score, std::string_view member = {}) {
    return elements_.find(encode_score_and_member(score, member)).rank;
  }
  // Returns how many members have this score or a lower one.
  [[nodiscard]] std::uint64_t count_scores_at_most(double score) {
    if (score == std::numeric_limits<double>::infinity()) return size();
    return count_scores_below(std::nextafter(score, std::numeric_limits<double>::infinity()));
  }
  // Calls visit(member, score) for `count` members from `first_rank` on, until it returns false.
  template <class Visit>
  bool visit(std::uint64_t first_rank, std::uint64_t count, Direction direction, Visit visit) {
    return elements_.visit(first_rank, count, direction, [&](const Element& element) {
      if (element.key.size() < kEncodedScoreBytes) return false;
      return visit(member_of(element), score_of(element));
    });
  }
  // Calls visit(member, score) for all members, until the callback returns false. A large set is
  // visited in hash order, which makes it fast to look up the members in other large sets.
  template <class Visit>
  bool visit_unordered(Visit visit);
  // Calls visit(member, score) for about `count` members from `cursor` on, as ZSCAN does. Returns
  // the next cursor, or 0 at the end.
  template <class Visit>
  std::uint64_t scan(std::uint64_t cursor, std::uint64_t count, Visit visit);

  // Adds a member or changes its score. `old_score` must be the current result of score(member).
  void put(std::string_view member, double score, const std::optional<double>& old_score);
  struct ScoredMember {
    std::string_view member;
    double score;
  };
  // Adds many members, much faster than put(). They must be distinct and not in the set yet.
  void add_many(std::span<const ScoredMember> members);
  bool erase(std::string_view member) {
    const auto old_score = score(member);
    if (!old_score) return false;
    elements_.erase(encode_score_and_member(*old_score, member));
    if (Tree* member_tree = elements_.member_to_score_tree())
      member_tree->erase(Collection::hash_prefixed_key(member));
    return true;
  }
  // Erases `count` members from rank `first_rank` on. The cost is O(log n) for each erased member.
  // If most members are erased, the cost is O(log n) for each remaining member instead.
  void erase_range(std::uint64_t first_rank, std::uint64_t count);

 private:
  // How many members erase_range() reads into memory at a time.
  static constexpr std::uint64_t kMaxMembersPerEraseStep = 65'536;
  // The same limit in bytes. It affects which pages are written, so a change needs a new version.
  static constexpr std::uint64_t kMaxBytesPerEraseStep = 16 << 20;
  // The next two functions update the member-to-score tree for `count` members from rank
  // `first_rank` on. Both return how many members they processed, which may be fewer than `count`.
  std::uint64_t remove_range_from_member_tree(std::uint64_t first_rank, std::uint64_t count);
  std::uint64_t add_range_to_member_tree(std::uint64_t first_rank, std::uint64_t count);
  // Inserts members into the member-to-score tree. Each pair is (hashed member, encoded score).
  void put_in_member_tree(std::vector<std::pair<std::string, std::string>> member_tree_entries) {
    std::ranges::sort(member_tree_entries);
    std::vector<Element> elements;
    elements.reserve(member_tree_entries.size());
    for (const auto& [member_key, score] : member_tree_entries)
      elements.push_back({member_key, score});
    elements_.member_to_score_tree()->put_many(elements);
  }

  Collection elements_;
  // The limit on the total size of the members that are read into memory at a time.
};

// =================================================================================================
// Bodies
// =================================================================================================

inline std::optional<double> SortedSet::score(std::string_view member) {
  if (Tree* member_tree = elements_.member_to_score_tree()) {
    if (!member_tree->find(Collection::hash_prefixed_key(member)).found) return std::nullopt;
    const std::string_view encoded_score = member_tree->last_found_value();
    if (encoded_score.size() < kEncodedScoreBytes) return std::nullopt;  // a row could not be read
    return collections::decode_sortable_score(encoded_score);
  }
  const auto ranked_member = rank_and_score(member);
  return ranked_member ? std::optional(ranked_member->score) : std::nullopt;
}

inline std::optional<SortedSet::RankAndScore> SortedSet::rank_and_score(std::string_view member) {
  if (elements_.member_to_score_tree() != nullptr) {
    const auto score = this->score(member);
    if (!score) return std::nullopt;
    return RankAndScore{count_scores_below(*score, member), *score};
  }
  std::optional<RankAndScore> found;
  std::uint64_t rank = 0;
  (void)visit(0, size(), Direction::kForward, [&](std::string_view visited_member, double score) {
    if (visited_member == member) found = RankAndScore{rank, score};
    ++rank;
    return !found;
  });
  return found;
}

template <class Visit>
bool SortedSet::visit_unordered(Visit visit) {
  Tree* member_tree = elements_.member_to_score_tree();
  if (member_tree == nullptr) return this->visit(0, size(), Direction::kForward, visit);
  return member_tree->visit(
      0, member_tree->size(), Direction::kForward, [&](const Element& element) {
        if (element.key.size() < kHashPrefixBytes || element.value.size() < kEncodedScoreBytes)
          return false;
        return visit(element.key.substr(kHashPrefixBytes),
                     collections::decode_sortable_score(element.value));
      });
}

template <class Visit>
std::uint64_t SortedSet::scan(std::uint64_t cursor, std::uint64_t count, Visit visit) {
  const bool is_packed = elements_.is_packed();
  return elements_.scan(cursor, count, [&](const Element& element) {
    const std::string_view encoded_score = is_packed ? element.key : element.value;
    if (encoded_score.size() < kEncodedScoreBytes) return;
    visit(is_packed ? member_of(element) : element.key,
          collections::decode_sortable_score(encoded_score));
  });
}

inline void SortedSet::put(std::string_view member, double score,
                           const std::optional<double>& old_score) {
  if (old_score) elements_.erase(encode_score_and_member(*old_score, member));
  const bool had_member_tree = elements_.member_to_score_tree() != nullptr;
  elements_.put(encode_score_and_member(score, member), {});
  // Update the member tree only if it existed before. If the insertion above has created that tree,
  // the member is already in it.
  if (!had_member_tree) return;
  elements_.member_to_score_tree()->put(Collection::hash_prefixed_key(member),
                                        encode_score_and_member(score, {}));
}

inline void SortedSet::add_many(std::span<const ScoredMember> members) {
  for (; elements_.is_packed() && !members.empty(); members = members.subspan(1)) {
    put(members.front().member, members.front().score, std::nullopt);
  }
  if (members.empty() || !elements_.try_charge_work(members.size() * kWorkPerElementSort)) return;
  std::vector<std::string> keys;
  std::vector<std::pair<std::string, std::string>> member_tree_entries;
  keys.reserve(members.size());
  member_tree_entries.reserve(members.size());
  for (const auto& [member, score] : members) {
    keys.push_back(encode_score_and_member(score, member));
    member_tree_entries.emplace_back(Collection::hash_prefixed_key(member),
                                     encode_score_and_member(score, {}));
  }
  std::ranges::sort(keys);
  std::vector<Element> elements;
  elements.reserve(keys.size());
  for (const std::string& key : keys) elements.push_back({key, {}});
  elements_.put_many(elements);
  put_in_member_tree(std::move(member_tree_entries));
}

inline std::uint64_t SortedSet::remove_range_from_member_tree(std::uint64_t first_rank,
                                                              std::uint64_t count) {
  if (!elements_.try_charge_work(count * kWorkPerElementSort)) return count;
  std::uint64_t total_member_bytes = 0;
  std::vector<std::string> erased_keys;
  (void)visit(first_rank, count, Direction::kForward, [&](std::string_view member, double) {
    erased_keys.push_back(Collection::hash_prefixed_key(member));
    return (total_member_bytes += member.size()) < kMaxBytesPerEraseStep;
  });
  std::ranges::sort(erased_keys);
  elements_.member_to_score_tree()->erase_many(
      std::vector<std::string_view>(erased_keys.begin(), erased_keys.end()));
  return total_member_bytes < kMaxBytesPerEraseStep ? count : erased_keys.size();
}

inline std::uint64_t SortedSet::add_range_to_member_tree(std::uint64_t first_rank,
                                                         std::uint64_t count) {
  if (!elements_.try_charge_work(count * kWorkPerElementSort)) return count;
  std::uint64_t total_member_bytes = 0;
  std::vector<std::pair<std::string, std::string>> member_tree_entries;
  (void)visit(first_rank, count, Direction::kForward, [&](std::string_view member, double score) {
    member_tree_entries.emplace_back(Collection::hash_prefixed_key(member),
                                     encode_score_and_member(score, {}));
    return (total_member_bytes += member.size()) < kMaxBytesPerEraseStep;
  });
  if (total_member_bytes >= kMaxBytesPerEraseStep) count = member_tree_entries.size();
  put_in_member_tree(std::move(member_tree_entries));
  return count;
}

inline void SortedSet::erase_range(std::uint64_t first_rank, std::uint64_t count) {
  first_rank = std::min(first_rank, size());
  count = std::min(count, size() - first_rank);
  const bool must_update_member_tree = elements_.member_to_score_tree() != nullptr && count > 0;
  const bool erases_most_members = count > size() - count;
  for (std::uint64_t processed_count = 0;
       must_update_member_tree && !erases_most_members && processed_count < count;) {
    processed_count += remove_range_from_member_tree(
        first_rank + processed_count, std::min(kMaxMembersPerEraseStep, count - processed_count));
  }
  elements_.erase_range(first_rank, count);
  if (!must_update_member_tree || !erases_most_members) return;
  elements_.member_to_score_tree()->erase_range(0, elements_.member_to_score_tree()->size());
  for (std::uint64_t processed_count = 0; processed_count < size();) {
    processed_count += add_range_to_member_tree(
        processed_count, std::min(kMaxMembersPerEraseStep, size() - processed_count));
  }
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_SORTED_SET_HPP
