// The liveness mode, after that of TigerBeetle: all nodes but one are healthy, and the fault of that one
// stays for ever. The clients and the mover have left their work half done. Then, within a bound:
//
//   - no key is locked, and each can be read and written through some node
//   - the keys have moved
//   - a backup begins
//   - the node with the fault leaves
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "sim/cluster.hpp"
#include "sim/moves/bank.hpp"

namespace seshat::sim {

class Liveness {
 public:
  // `bound_us`: for a step that may need some elections.
  Liveness(World& world, const Scenario& scenario, Cluster& cluster, const Checks& checks,
           std::uint64_t bound_us)
      : world_(world),
        scenario_(scenario),
        cluster_(cluster),
        checks_(checks),
        bound_us_(bound_us) {}

  void check_data() {
    expect_keys();
    world_.run_until(world_.now_us() + 20 * bound_us_,
                     [this] { return !has_pending_key_moves(checks_.map()); });
    must(!has_pending_key_moves(checks_.map()), "no progress",
         [this] { return "keys are still moving" + cluster_.states(); });
    expect_keys();
    expect(
        "no backup begins",
        [errors = errors_](Process& node, const Done& done) {
          node.with_backups([=](BackupSource& backups) {
            backups.begin_backup([=, &backups](const seshat::Result<StartedBackup>& start) {
              if (!start) return (void)errors->insert(start.error().text);
              backups.end_backup(start->id);
              done();
            });
          });
        },
        bound_us_, kSecond);
  }

  void check_leave(NodeId victim) {
    expect(
        "the node with the fault can't leave",
        [=, this](Process& node, const Done& done) {
          const auto has_it = [&](GroupId group) { return checks_.members(group).has(victim); };
          if (std::ranges::none_of(cluster_.groups(), has_it)) return done();
          node.administer(
              {AdminAction::kLeave, victim, false},
              [errors = errors_](const CallReply& reply) { errors->insert(reply.reason); });
        },
        6 * bound_us_, kSecond);
  }

 private:
  using Done = std::function<void()>;

  // PERSIST is a write, but changes none of these keys.
  void expect_keys() {
    for (std::uint64_t tag = 0; tag < Bank::kTags; ++tag) {
      for (const char* name : {"account", "copy"}) {
        for (const char* command : {"GET", "PERSIST"})
          expect_reply({command, Bank::key(name, tag)});
      }
    }
    expect_reply({"MSET", "live{k0}", "1", "live{k1}", "1", "live{k2}", "1"});
    expect_reply({"DEL", "live"}, scenario_.queue_database);
  }

  void expect_reply(const std::vector<std::string>& words, std::uint32_t database = 0) {
    expect(
        words[0] + " " + words[1] + " is not served",
        [&](Process& node, const Done& done) {
          const auto answer = [done, errors = errors_](const SessionReply& reply) {
            if (reply.broken) return;
            const resp::Value& first = reply.replies.at(0);
            first.kind == resp::Kind::kError ? (void)errors->insert(first.text) : done();
          };
          node.serve(SessionRequest{2'000'000 + turn_, turn_, true, database, 1 << 20,
                                    test::bytes_of(words), 1, answer});
        },
        bound_us_, 300 * kMillisecond);
  }

  // Tries one node after the other.
  void expect(const std::string& otherwise,
              const std::function<void(Process&, const Done&)>& attempt, std::uint64_t within_us,
              std::uint64_t pause_us) {
    const auto is_done = std::make_shared<bool>(false);
    errors_->clear();
    for (const std::uint64_t deadline_us = world_.now_us() + within_us; !*is_done;) {
      must(world_.now_us() < deadline_us, "no progress", [&] {
        std::string text = otherwise;
        for (const std::string& error : *errors_) text += "\n  " + error;
        return text + cluster_.states();
      });
      if (Process* node = cluster_.process(NodeId{1 + ++turn_ % scenario_.nodes}))
        attempt(*node, [is_done] { *is_done = true; });
      world_.run_until(world_.now_us() + pause_us, [is_done] { return *is_done; });
    }
  }

  World& world_;
  const Scenario& scenario_;
  Cluster& cluster_;
  const Checks& checks_;
  const std::uint64_t bound_us_;
  std::uint64_t turn_ = 0;
  const std::shared_ptr<std::set<std::string>> errors_ = std::make_shared<std::set<std::string>>();
};

}  // namespace seshat::sim
