// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in these headers.
#include "seshat/add_ons/backup.hpp"
#include "seshat/add_ons/budgets.hpp"
#include "seshat/add_ons/feed.hpp"
#include "seshat/add_ons/http.hpp"
#include "seshat/add_ons/http/http_server.hpp"
#include "seshat/add_ons/sql.hpp"
#include "seshat/server/open_server.hpp"

namespace seshat {
// Other units call these without seeing their bodies, so this one must keep a copy.
[[gnu::used]] static constexpr std::tuple kSharedFunctions(&open_http_endpoint, &open_server,
                                                           &load_server_settings, &all_commands,
                                                           &add_ons::backup, &add_ons::budgets,
                                                           &add_ons::feed, &add_ons::http,
                                                           &add_ons::sql);
template const CommandIndex& server_detail::command_index<>();
template ConfigLoadResult load_config<>(const Arguments&, const Environment&);
}  // namespace seshat
