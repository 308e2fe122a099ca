// Which address a node dials while the name server is slow, dead or out of date.
#include "seshat/peer/address_book.hpp"

#include <future>

#include "support/catch.hpp"
#include "support/eventually.hpp"

namespace seshat::address_book_test {
namespace {

using peer_detail::AddressBook;
using peer_detail::IpAddresses;

constexpr const char* kAddr = "kv-2:7379";

// The node was last seen at 10.0.0.1. Lookups wait for `answer`.
struct Lookup {
  Lookup() {
    book->record_dial_success(kAddr, "10.0.0.1");
    CHECK(book->candidate_ips(kAddr) == IpAddresses{"10.0.0.1"});
    CHECK(book->dns_error(kAddr) == "the DNS lookup of kv-2 has no answer yet");
  }

  std::promise<Result<IpAddresses>> answer;
  std::shared_ptr<AddressBook> book = std::make_shared<AddressBook>(
      [later = answer.get_future().share()](const std::string&) { return later.get(); });
};

}  // namespace

TEST_CASE_METHOD(Lookup, "the last good address outlives the name server", "[peer]") {
  answer.set_value(Error{"timeout"});
  REQUIRE(tests::eventually([&] { return book->dns_error(kAddr).ends_with("fails: timeout"); }));
  book->record_dial_failure(kAddr);
  CHECK(book->candidate_ips(kAddr) == IpAddresses{"10.0.0.1"});
}

TEST_CASE_METHOD(Lookup, "a new address from DNS goes first when the old one fails", "[peer]") {
  answer.set_value(IpAddresses{"10.0.0.2"});
  REQUIRE(tests::eventually([&] { return book->resolves_to(kAddr, "10.0.0.2"); }));
  CHECK(book->candidate_ips(kAddr) == IpAddresses{"10.0.0.1", "10.0.0.2"});
  book->record_dial_failure(kAddr);
  CHECK(book->candidate_ips(kAddr) == IpAddresses{"10.0.0.2", "10.0.0.1"});
  book->record_dial_success(kAddr, "10.0.0.2");
  CHECK(book->candidate_ips(kAddr) == IpAddresses{"10.0.0.2"});
}

TEST_CASE_METHOD(Lookup, "a failure does not count against an address that came later", "[peer]") {
  book->record_dial_failure(kAddr);
  answer.set_value(IpAddresses{"10.0.0.2"});
  REQUIRE(tests::eventually([&] { return book->resolves_to(kAddr, "10.0.0.2"); }));
  book->record_dial_failure(kAddr);
  CHECK(book->candidate_ips(kAddr).front() == "10.0.0.2");
}

TEST_CASE("the source of a peer's connection is tried after every second failure", "[peer]") {
  const auto book = std::make_shared<AddressBook>();
  for (const char* first : {"10.0.0.1", "10.0.0.9", "10.0.0.1", "10.0.0.9"}) {
    CHECK(book->candidate_ips("10.0.0.1:7379", "10.0.0.9").front() == first);
    book->record_dial_failure("10.0.0.1:7379");
  }
}

}  // namespace seshat::address_book_test
