// The packets and the log of service.hpp. An input consists of parts, each after two bytes of length.
#include "fuzz/target.hpp"
#include "seshat/service/file_log.hpp"
#include "support/service_journal.hpp"

namespace seshat::fuzz {

namespace {

std::vector<Exact> parts_of_service_input(std::string_view input) {
  std::vector<Exact> parts;
  while (input.size() > 2) {
    const std::string_view part = input.substr(2, read_little_endian(input.substr(0, 2)));
    parts.emplace_back(part);
    input.remove_prefix(2 + part.size());
  }
  return parts;
}

}  // namespace

// Member 2 sends each part to a follower and to a leader. Neither may crash or spoil its disk.
void service_packets(std::string_view input) {
  service::SimulatedMember follower(1, {{1, "a"}, {2, "b"}}, service::test::make_journal);
  service::SimulatedMember leader(1, {{1, "a"}}, service::test::make_journal);
  leader.driver->change_member(2, "b", [](const service::Reply&) {});
  leader.run_for(500);
  for (const Exact& part : parts_of_service_input(input)) {
    if (const auto packet = service::decode<service::Packet>(part.view())) {
      const std::string bytes = service::encode(*packet);
      check(bytes == part.view() || std::holds_alternative<service::Piece>(*packet),
            "only the order of addresses may differ");
      check(service::decode<service::Packet>(bytes).has_value(), "what was encoded must decode");
    }
    for (auto* member : {&follower, &leader}) {
      member->driver->receive(2, part.view());
      member->run_for(Chance(part.view()).below(100));
    }
  }
  for (auto* member : {&follower, &leader}) {
    member->run_for(200);
    check(!raft::check_restored(member->disk.stored.restored()),
          "a member must be able to restart");
  }
}

// Each part becomes a record with the right checksum. A log that is accepted must start a member,
// must survive any torn end, and must be refused after any change.
void service_log(std::string_view input) {
  (void)service::FileLog::parse(input);
  std::string records, file;
  std::uint32_t checksum = 0;
  for (const Exact& part : parts_of_service_input(input))
    checksum = service::append_record(records, part.view(), checksum);
  service::append_record(file, "seshat log 1" + service::encode(32 + records.size()));
  file += records;
  const auto parsed = service::FileLog::parse(Exact(file).view());
  if (!parsed) return;
  service::SimulatedMember member(1, {{1, "a"}}, service::test::make_journal);
  const std::string owner = member.disk.stored.owner;
  member.disk.stored = parsed->stored;
  member.disk.stored.owner = owner;
  member.restart();
  member.run_for(200);

  Chance chance(input);
  std::string torn;
  service::append_record(torn, input, checksum);
  const auto cut = service::FileLog::parse(file + torn.substr(0, chance.below(torn.size())));
  check(cut && cut->size_bytes == file.size(), "a torn end must be cut off");
  file[chance.below(file.size())] ^= static_cast<char>(1 + chance.below(255));
  check(!service::FileLog::parse(file), "a changed byte must be refused");
}

}  // namespace seshat::fuzz
