// A replica without a log, a disk or a network: it applies scripts, each as an entry of its own.
#ifndef SESHAT_TESTS_SUPPORT_SCRIPT_REPLICA_HPP
#define SESHAT_TESTS_SUPPORT_SCRIPT_REPLICA_HPP

#include <cstddef>
#include <cstdint>
#include <memory>
#include <stdexcept>
#include <string>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/kv/transaction.hpp"
#include "support/memory_store.hpp"

namespace seshat::tests {

class ScriptReplica {
 public:
  using Words = TransactionQueue::Words;

  // `times`: how often the transaction contains the command.
  Result<std::vector<Outcome>> try_to_apply(const Words& command, const ApplyOptions& options,
                                            std::uint32_t database = 0, std::size_t times = 1) {
    const std::vector<CommandInDatabase> commands(times, {database, &command});
    std::vector<std::string> numbers;
    Operation operation;
    operation.type = OperationType::kScripts;
    operation.time_ms = 1'000'000;
    operation.cluster_version = cluster_version;
    operation.max_key_size_bytes = 100;
    operation.max_value_size_bytes = max_value_size_bytes;
    operation.max_transaction_size_bytes = 1'000'000;
    operation.arguments = encode_transaction({}, commands, numbers);
    fuzz::DirectBatch batch(map);
    const raft::Entry entry{Term{1}, Index{index + 1}, raft::EntryType::kNormal,
                            std::make_shared<const std::string>(codec::encode(operation))};
    auto outcomes = machine.apply(batch, {entry}, options);
    if (outcomes) ++index;
    return outcomes;
  }
  Outcome apply(const Words& command, std::uint32_t database = 0) {
    const auto outcomes = try_to_apply(command, {}, database);
    if (!outcomes) throw std::runtime_error(outcomes.error().text);
    return outcomes->at(0);
  }
  std::string run(const Words& command, std::uint32_t database = 0) {
    return apply(command, database).reply;
  }

  // Runs a script as a read, within about a millisecond. Empty: it needs a log entry.
  std::string answer(const Words& command) { return answer(command, map); }
  std::string answer(const Words& command, const OrderedMap& from) {
    const std::vector<std::string_view> args(command.begin(), command.end());
    std::string out;
    resp::Writer reply(out, resp::Protocol::kResp2);
    ReadScratch scratch;
    ReadCall call{from, args, 0, scratch, ExpiryCheckTimes{1'000'000, 1'000'000}};
    call.first_key_position = kNoKeyPosition;
    call.budget = {1000, 1 << 20, true};
    call.database_storage_number = machine.database_storage_numbers().storage_number(0);
    const Lookup lookup = kv::find(args)->read(call, reply);
    if ((lookup == Lookup::kFound) == out.empty()) throw std::runtime_error("half a reply");
    return out;
  }

  KeyValueStateMachine machine;
  MemoryMap map;
  std::uint64_t index = 0;
  std::uint64_t max_value_size_bytes = 1000;
  ClusterVersion cluster_version = ClusterVersion::kNewest;
};

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_SCRIPT_REPLICA_HPP
