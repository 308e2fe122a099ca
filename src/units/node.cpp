// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in seshat/node.hpp.
#include "seshat/add_ons/backup/on_node.hpp"
#include "seshat/add_ons/budgets/evictor.hpp"
#include "seshat/add_ons/cli/recovery/plan.hpp"
#include "seshat/add_ons/sql/on_node.hpp"
#include "seshat/node/open.hpp"
#include "seshat/node/open_node.hpp"

namespace seshat {
// Other units call these without seeing their bodies, so this one must keep a copy.
[[gnu::used]] static constexpr std::tuple kSharedFunctions(&open_node, &plan_recovery,
                                                           &open_backups, &budgets::open_evictor,
                                                           &sql::open_group, &kv::apply_command,
                                                           &kv::keys_of);
template Result<std::unique_ptr<LocalNode>> Node::start<>(const Config&, NodeEnvironment,
                                                          const Logger&, EventLoopCallbacks);
}  // namespace seshat
