// story.hpp - Tells what happens in a cluster, in plain English.
//
//    612 ms  node 3 has the votes of a majority: it is the leader of term 1
//
// Heartbeats and other things that happen all the time are left out. The page shows everything.
#ifndef SESHAT_LEARN_STORY_HPP
#define SESHAT_LEARN_STORY_HPP

#include <algorithm>
#include <cstdio>
#include <functional>
#include <map>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "checks.hpp"
#include "cluster.hpp"
#include "seshat/add_ons/http/event_writer.hpp"

namespace lab {

// "node 1", "nodes 1 and 3", "nodes 2 to 5"
inline std::string name_of(const std::vector<NodeId>& ids) {
  if (ids.size() == 1) return name_of(ids.front());
  const std::string last = std::to_string(ids.back().value);
  if (ids.size() > 2 && ids.back() - ids.front() == ids.size() - 1) {
    return "nodes " + std::to_string(ids.front().value) + " to " + last;
  }
  std::string text = "nodes ";
  for (std::size_t i = 0; i + 1 < ids.size(); ++i) {
    text += (i == 0 ? "" : ", ") + std::to_string(ids[i].value);
  }
  return text + " and " + last;
}

inline std::string number_of(Index index) { return std::to_string(index.value); }
inline std::string number_of(Term term) { return std::to_string(term.value); }

class Story : public Watcher {
 public:
  using Clock = std::function<std::uint64_t()>;

  Story(std::FILE* out, Clock now_ms) : out_(out), now_ms_(std::move(now_ms)) {}

  void say(const std::string& text) {
    flush();
    print_at(now_ms_(), text);
  }
  // `what` begins with a verb: "votes for node 1". If several nodes do the same at the same time, it
  // is one line with `verb_of_many`: "nodes 2 and 3 vote for node 1".
  void say_of(NodeId id, const std::string& what, std::string_view verb_of_many) {
    const bool same = !together_.ids.empty() && together_.what == what && together_.ms == now_ms_();
    if (!same) {
      flush();
      together_ = {now_ms_(), what, std::string(verb_of_many), {}};
    }
    together_.ids.push_back(id);
  }
  // A line of the scene.
  void print(const std::string& text) {
    flush();
    std::fprintf(out_, "%s\n", text.c_str());
  }
  // Prints what was kept back to be joined.
  void flush() {
    const Together last = std::exchange(together_, {});
    if (last.ids.empty()) return;
    if (last.ids.size() == 1) return print_at(last.ms, name_of(last.ids) + " " + last.what);
    std::string rest = last.what.substr(last.what.find(' '));
    const std::size_t reason = rest.find(": it ");
    if (reason != std::string::npos) rest.replace(reason, 5, ": each ");
    print_at(last.ms, name_of(last.ids) + " " + last.verb_of_many + rest);
  }

  // Many writes one after the other would fill the screen.
  void be_brief(bool brief) { brief_ = brief; }

  void on_start(const Node& node) override {
    const raft::Raft& raft = *node.raft;
    if (now_ms_() > 0) {
      const Index last = raft.log().last_index();
      say_of(node.id,
             last == Index{}
                 ? "starts with an empty log"
                 : "starts with the log on its disk, which ends with " + position_of(raft),
             "start");
    }
    seen_[node.id] = {raft.role(),         raft.current_term(),        raft.durable_index(),
                      raft.commit_index(), raft.configuration_index(), copy_of(raft)};
  }

  void on_crash(const Node& node) override { say(name_of(node.id) + " crashes"); }

  void on_change(const Node& node) override {
    Seen& seen = seen_[node.id];
    tell_entries(node, seen);
    tell_role(node, seen);
    tell_progress(node, seen);
    tell_members(node, seen);
  }

  void on_receive(const Node& node, const raft::Message& message) override {
    const auto* request = std::get_if<raft::RequestVote>(&message.body);
    if (request == nullptr) return;
    const std::uint64_t clock_ms = node.clock.at(now_ms_());
    why_refused_[{node.id, message.from}] =
        seshat::why_vote_is_refused(*node.raft, clock_ms, message, *request).value_or("");
  }

  void on_send(const Node& node, const raft::Message& message) override {
    const auto* reply = std::get_if<raft::RequestVoteReply>(&message.body);
    if (reply == nullptr) return;
    const std::string candidate = name_of(message.to);
    if (reply->granted) {
      if (reply->pre_vote) return;
      say_of(node.id, "votes for " + candidate + " in term " + number_of(message.term), "vote");
    } else {
      say_of(node.id,
             (reply->pre_vote ? "would not vote for " : "refuses to vote for ") + candidate + ": " +
                 why_refused_[{node.id, message.to}],
             reply->pre_vote ? "would" : "refuse");
    }
  }

  void on_answer(const Request& request) override {
    using State = Request::State;
    if (brief_ && request.state == State::kAnswered) return;
    const std::string took = std::to_string(now_ms_() - request.sent_ms) + " ms";
    const std::string node = name_of(request.node);
    if (request.state == State::kUnknown) {
      say("the client that asked to " + request.text() +
          " gets no answer, and can't know whether it was done");
    } else if (request.state == State::kRefused && request.index != Index{}) {
      say(node + " tells the client that " + request.key + " was not set to " + *request.value +
          ": another leader's entry is in its place");
    } else if (request.state == State::kRefused) {
      say(node + " refuses to " + request.text() + ": " + request.answer);
    } else if (request.value) {
      say(node + " answers the client: OK, " + request.key + " is " + *request.value + " (after " +
          took + ")");
    } else {
      say(node + " answers the client: " + request.key + " is " + request.answer +
          (request.by_lease ? " (by its lease: it asked nobody)"
                            : " (after " + took + ": it asked the others whether it still leads)"));
    }
  }

  void on_snapshot(const Node& node, std::string_view what, NodeId to, Index last) override {
    const std::string name = name_of(node.id);
    const std::string up_to = "entry " + number_of(last);
    if (what == "made") {
      if (!brief_) say(name + " saves its data, and deletes its log up to " + up_to);
    } else if (what == "sending") {
      say(name + " has deleted entries that " + name_of(to) +
          " needs: it sends a snapshot of its data after " + up_to);
    } else if (what == "installed") {
      say(name + " replaces its data and its log by the snapshot: it now is at " + up_to);
    } else {
      say("the snapshot for " + name_of(to) + " does not arrive");
    }
  }

 private:
  struct Together {
    std::uint64_t ms = 0;
    std::string what;
    std::string verb_of_many;
    std::vector<NodeId> ids;
  };

  void print_at(std::uint64_t ms, const std::string& text) {
    std::fprintf(out_, "  %6llu ms  %s\n", static_cast<unsigned long long>(ms), text.c_str());
  }

  using Entries = std::map<Index, raft::Entry>;
  struct Seen {
    raft::Role role = raft::Role::kFollower;
    Term term;
    Index durable;
    Index committed;
    Index members;
    Entries log;
  };

  static Entries copy_of(const raft::Raft& raft) {
    Entries copy;
    const raft::Log& log = raft.log();
    for (Index i = log.base_index() + 1; i <= log.last_index(); ++i) copy.emplace(i, log.at(i));
    return copy;
  }

  static std::string position_of(const raft::Raft& raft) {
    return "entry " + number_of(raft.log().last_index()) + " of term " +
           number_of(raft.log().last_term());
  }

  void tell_role(const Node& node, Seen& seen) {
    const raft::Raft& raft = *node.raft;
    const std::string name = name_of(node.id);
    const raft::Role was = std::exchange(seen.role, raft.role());
    const Term old_term = std::exchange(seen.term, raft.current_term());
    const std::string term = "term " + number_of(raft.current_term());
    if (was == raft.role() && (old_term == raft.current_term() || was == raft::Role::kFollower)) {
      return;
    }
    switch (raft.role()) {
      case raft::Role::kPreCandidate:
        return say(name + " hears from no leader, and asks: would you vote for me? (pre-vote)");
      case raft::Role::kCandidate:
        return say("a majority would vote for " + name + ": it becomes a candidate in " + term +
                   " and votes for itself");
      case raft::Role::kLeader:
        return say(name + " has the votes of a majority: it is the LEADER of " + term);
      case raft::Role::kFollower:
        if (was == raft::Role::kPreCandidate) return;
        if (raft.lost_quorum()) {
          return say(name + " gets no answers from a majority: it stops leading");
        }
        if (was == raft::Role::kLeader && old_term == raft.current_term()) {
          return say(name + " is no longer a member: it stops leading");
        }
        return say_of(node.id,
                      old_term == raft.current_term()
                          ? "steps back: " + name_of(raft.leader()) + " leads " + term
                          : "steps back: " + term + " has begun",
                      "step");
    }
  }

  // New entries of leaders, and entries that are deleted because of a conflict.
  void tell_entries(const Node& node, Seen& seen) {
    const raft::Raft& raft = *node.raft;
    const raft::Log& log = raft.log();
    const Index last = seen.log.empty() ? Index{} : seen.log.rbegin()->first;
    if (last == log.last_index() &&
        (seen.log.empty() || seen.log.rbegin()->second.term == log.last_term())) {
      return;
    }
    tell_deleted(node.id, log, seen);
    for (Index i = std::max(last, log.base_index()) + 1; i <= log.last_index() && !brief_; ++i) {
      if (raft.is_leader() && log.at(i).data) {
        say(name_of(node.id) + " appends " + describe(log.at(i)) + " to its log");
      }
    }
    seen.log = copy_of(raft);
  }

  // §5.3: they conflict with the leader's log.
  void tell_deleted(NodeId id, const raft::Log& log, Seen& seen) {
    std::vector<raft::Entry> deleted;
    for (const auto& [index, entry] : seen.log) {
      if (index <= log.base_index()) continue;
      if (index <= log.last_index() && log.term_at(index) == entry.term) continue;
      deleted.push_back(entry);
    }
    if (deleted.empty()) return;
    seen.durable = std::min(seen.durable, deleted.front().index - 1);
    say_of(id,
           "deletes " +
               (deleted.size() == 1 ? describe(deleted.front())
                                    : "entries " + number_of(deleted.front().index) + " to " +
                                          number_of(deleted.back().index)) +
               ", which the leader's log does not have",
           "delete");
  }

  void tell_progress(const Node& node, Seen& seen) {
    const raft::Raft& raft = *node.raft;
    const std::string name = name_of(node.id);
    Index written;
    for (const auto& [index, entry] : seen.log) {
      if (entry.data && index > seen.durable && index <= raft.durable_index()) written = index;
    }
    if (!brief_ && written != Index{}) {
      say_of(node.id, "has entry " + number_of(written) + " on disk", "have");
    }
    seen.durable = raft.durable_index();
    const Index was = std::exchange(seen.committed, raft.commit_index());
    if (brief_ || !raft.is_leader() || was >= seen.committed) return;
    const std::string first = number_of(was + 1);
    const std::string last = number_of(seen.committed);
    say((first == last ? "entry " + first + " is" : "entries " + first + " to " + last + " are") +
        " on a majority of disks: " + name + " commits " + (first == last ? "it" : "them"));
  }

  void tell_members(const Node& node, Seen& seen) {
    const raft::Raft& raft = *node.raft;
    if (std::exchange(seen.members, raft.configuration_index()) == raft.configuration_index()) {
      return;
    }
    const raft::Configuration& now = raft.configuration();
    if (!raft.is_leader()) return;
    say((now.is_joint()
             ? "for now, a decision needs a majority of " + name_of(now.outgoing) + " AND"
             : "from now on, a decision needs") +
        std::string(" a majority of ") + name_of(now.voters));
  }

  std::FILE* out_;
  Clock now_ms_;
  bool brief_ = false;
  Together together_;
  std::map<NodeId, Seen> seen_;
  std::map<std::pair<NodeId, NodeId>, std::string> why_refused_;  // by voter and candidate
};

// The logs of all nodes, as in Figure 6:
//
//              1      2
//   node 1    1:-    1:x=1   leader of term 1
//
// Entries up to the commit index are in brackets.
class LogPicture {
 public:
  explicit LogPicture(const Cluster& cluster) : cluster_(cluster) {
    for (const auto& [id, node] : cluster.nodes()) {
      if (!node.disk.log.empty()) last_ = std::max(last_, node.disk.log.rbegin()->first);
      if (node.is_up()) last_ = std::max(last_, node.raft->log().last_index());
    }
    if (last_ > Index{kMostColumns}) first_ = last_ - (kMostColumns - 1);
  }

  [[nodiscard]] std::string text() const {
    std::size_t width = 8;
    for (const auto& [id, node] : cluster_.nodes()) {
      for (Index i = first_; i <= last_; ++i) width = std::max(width, cell(node, i).size());
    }
    const auto row = [&](const std::string& head, const auto& cell_at, const std::string& end) {
      std::string line = "    " + head + "   ";
      for (Index i = first_; i <= last_; ++i) {
        std::string text = cell_at(i);
        text.resize(width + 1, ' ');
        line += text;
      }
      line += end;
      line.erase(line.find_last_not_of(' ') + 1);
      return line;
    };
    std::string picture = row("      ", [](Index i) { return "   " + number_of(i); }, "");
    for (const auto& [id, node] : cluster_.nodes()) {
      picture +=
          "\n" +
          row(name_of(id), [&node = node](Index i) { return cell(node, i); }, state_of(node));
    }
    return picture;
  }

 private:
  static constexpr std::size_t kMostColumns = 8;

  static std::string state_of(const Node& node) {
    if (!node.is_up()) return " down";
    return node.leads() ? " leader of term " + number_of(node.raft->current_term()) : "";
  }

  static std::string cell(const Node& node, Index i) {
    const raft::Entry* entry = nullptr;
    const auto on_disk = node.disk.log.find(i);
    if (on_disk != node.disk.log.end()) entry = &on_disk->second;
    if (node.is_up() && i > node.raft->log().base_index()) {
      entry = i <= node.raft->log().last_index() ? &node.raft->log().at(i) : nullptr;
    }
    if (entry == nullptr) {
      return i <= node.disk.snapshot.position.last_included_index ? " saved" : "";
    }
    std::string text = entry->data ? *entry->data : entry->configuration ? "members" : "-";
    std::erase(text, ' ');
    text = number_of(entry->term) + ":" + text;
    const bool committed = node.is_up() && i <= node.raft->commit_index();
    return committed ? "[" + text + "]" : " " + text;
  }

  const Cluster& cluster_;
  Index first_{1};
  Index last_;
};

}  // namespace lab

#endif  // SESHAT_LEARN_STORY_HPP
