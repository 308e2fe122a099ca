// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in seshat/add_ons/sql/server/service.hpp.
#include "seshat/add_ons/sql/server/service.hpp"

namespace seshat {
template Result<std::unique_ptr<SqlServer>> open_sql_server<>(SqlServer::Environment,
                                                              const Logger&);
}  // namespace seshat
