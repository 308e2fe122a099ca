// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in these headers.
#include "seshat/add_ons/backup.hpp"
#include "seshat/add_ons/http.hpp"
#include "seshat/add_ons/http/http_server.hpp"
#include "seshat/add_ons/sql.hpp"
#include "seshat/server/open_server.hpp"

namespace seshat {
template Result<std::unique_ptr<HttpEndpoint>> open_http_endpoint<>(HttpEndpoint::Options);
template Result<std::unique_ptr<Server>> open_server<>(const Config&, const Credentials&,
                                                       const Logger&, SettingsLoader);
template Settings load_server_settings<>(const Arguments&, const Environment&);
template const CommandIndex& server_detail::command_index<>();
template AddOn add_ons::backup<>();
template AddOn add_ons::http<>();
template AddOn add_ons::sql<>();
template ConfigLoadResult load_config<>(const Arguments&, const Environment&);
}  // namespace seshat
