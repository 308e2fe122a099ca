// Rules of ACL SETUSER, one in each line. A line that begins with ? is a request of this user.
//
// Claims: a rule is applied as a whole or not at all; the rules that are stored make the same user
// again, or a node could not start; and what entries with scripts contain allows the same requests.
#include <algorithm>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "fuzz/target.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/permissions.hpp"
#include "seshat/kv/users.hpp"

namespace seshat::fuzz {

namespace {

using UserRequest = std::vector<std::string_view>;

void check_stored(const acl::User& user) {
  const std::vector<std::string> rules = acl::rules_of(user);
  acl::User again;
  check(!acl::apply_user_rules(again, UserRequest(rules.begin(), rules.end())),
        "a stored user can't be read");
  check(acl::rules_of(again) == rules, "a stored user is another one");
}

void check_requests(const acl::User& user, const std::vector<UserRequest>& requests) {
  const Permissions own(user.selectors, kv::commands());
  const std::optional<Permissions> sent =
      Permissions::from_rules_text(own.rules_text(), kv::commands());
  check(sent && sent->rules_text() == own.rules_text(),
        "the permissions of a script can't be read");
  for (const UserRequest& request : requests) {
    const Command* command = resolve_subcommand(find_command(kv::commands(), request[0]), request);
    if (command == nullptr || !has_valid_arity(*command, request.size())) continue;
    const AclCheckResult verdict = own.check(*command, request, {});
    const AclCheckResult in_script = sent->check(*command, request, {});
    check(verdict.denial_reason == in_script.denial_reason &&
              verdict.argument_index == in_script.argument_index,
          "a script may do something else than its user");
    check(verdict.argument_index < request.size(), "an argument was refused that does not exist");
    check(!own.allows_everything() || verdict.is_allowed(), "all is allowed, but not this");
  }
}

}  // namespace

void acl(std::string_view input) {
  const Exact bytes(input);
  acl::User user;
  std::vector<UserRequest> requests = {{"get", "a"}, {"set", "a", "1"}, {"flushall"}};
  for (std::string_view rest = bytes.view(); !rest.empty();) {
    const std::string_view line = rest.substr(0, rest.find('\n'));
    rest.remove_prefix(std::min(line.size() + 1, rest.size()));
    if (line.starts_with('?')) {
      const UserRequest words = split(line.substr(1), " ");
      if (!words.empty()) requests.push_back(words);
      continue;
    }
    const std::vector<std::string> before = acl::rules_of(user);
    const bool is_wrong =
        acl::apply_user_rules(user, UserRequest{line}, make_command_name_validator(kv::commands()))
            .has_value();
    check(!is_wrong || acl::rules_of(user) == before, "a wrong rule has changed the user");
  }
  check_stored(user);
  check_requests(user, requests);
}

}  // namespace seshat::fuzz
