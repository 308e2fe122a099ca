// Manual pages and completion. tests/install/service_test.py gives them to groff and bash.
#include "seshat/add_ons/cli/pages.hpp"

#include <algorithm>
#include <string>
#include <string_view>
#include <vector>

#include "support/catch.hpp"

namespace seshat::pages_test {
namespace cli = seshat::cli;

TEST_CASE("the manual pages name every subcommand, flag and setting", "[cli]") {
  const std::string program = cli::program_man_page();
  for (const cli::Subcommand& subcommand : cli::kSubcommands) {
    CHECK_THAT(program, ContainsSubstring(
                            cli::detail::roff_escaped(cli::format_subcommand_usage(subcommand))));
    for (const cli::SubcommandFlag* flag : subcommand.flags)
      CHECK_THAT(program, ContainsSubstring("\\fB" + cli::detail::roff_escaped(flag->name)));
  }
  const std::string settings = cli::settings_man_page();
  for (const config::SettingDefinition& key : config::setting_definitions()) {
    CHECK_THAT(settings, ContainsSubstring("\\fB" + std::string(key.name()) + "\\fR\n"));
  }
}

TEST_CASE("no text can become a request of roff", "[cli]") {
  CHECK(cli::detail::roff_escaped(".TH a\n.B\n'br -x \\fB") ==
        "\\&.TH a\n\\&.B\n\\(aqbr \\-x \\efB");
}

TEST_CASE("completion offers a subcommand only the flags that it accepts", "[cli]") {
  const auto has = [](std::string_view name, std::string_view flag) {
    const std::vector<cli::Flag> flags = cli::flags_of_subcommand(*cli::find_subcommand(name));
    return std::ranges::find(flags, flag, &cli::Flag::name) != flags.end();
  };
  CHECK(has("leave", "--force"));
  CHECK_FALSE(has("leave", "--all"));
  CHECK(has("status", "--all"));
  CHECK_FALSE(has("status", "--id"));
  CHECK(has("join", "--id"));
}

TEST_CASE("only the files that are installed can be generated", "[cli]") {
  CHECK(cli::generate_file_contents("_seshat").value_or("").starts_with("#compdef seshat\n"));
  CHECK_FALSE(cli::generate_file_contents("seshat.2"));
}

}  // namespace seshat::pages_test
