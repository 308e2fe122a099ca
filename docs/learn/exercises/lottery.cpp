// The exercise of lesson 11: a lottery with three bugs. It works on one machine, but not in a group.
#include <seshat/service/simulator.hpp>

#include <ctime>
#include <iostream>
#include <map>
#include <unordered_map>

using namespace seshat;

// "buy NAME" sells a ticket, and returns its number. "draw" picks a winner, and removes that ticket.
struct Lottery : service::StateMachine {
  struct Ticket {
    std::string owner;
    std::time_t sold_at = 0;
    static void fields(auto& self, auto& io) { io(self.owner, self.sold_at); }
  };
  std::unordered_map<int, Ticket> tickets;
  int sold_count = 0;
  static void fields(auto& self, auto& io) { io(self.tickets); }

  std::string apply(std::string_view command) override {
    if (command.starts_with("buy ")) {
      tickets[++sold_count] = {std::string(command.substr(4)), std::time(nullptr)};
      return std::to_string(sold_count);
    }
    if (tickets.empty()) return "nobody";
    return tickets.extract(tickets.begin()).mapped().owner;
  }
  std::string save() const override { return service::encode(*this); }
  void load(std::string_view state) override { *this = service::decode<Lottery>(state).value(); }
};

int main() {
  const auto make_command = [](service::Random& random) -> std::string {
    return random() % 2 == 0 ? "draw" : "buy player " + std::to_string(random() % 100);
  };
  const auto result = service::simulate([] { return std::make_unique<Lottery>(); }, make_command,
                                        {.seed_count = 3});
  std::cout << (result ? "All members agree." : result.error().text) << '\n';
  return result ? 0 : 1;
}
