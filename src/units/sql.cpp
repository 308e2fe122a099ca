// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in seshat/add_ons/sql/server/service.hpp.
#include "seshat/add_ons/sql/server/service.hpp"

namespace seshat {
// Other units call these without seeing their bodies, so this one must keep a copy.
[[gnu::used]] static constexpr std::tuple kSharedFunctions(&open_sql_server);
}  // namespace seshat
