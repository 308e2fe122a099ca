// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in seshat/store.hpp and seshat/add_ons/cli/recovery/store.hpp.
#include "seshat/add_ons/cli/recovery/store.hpp"
#include "seshat/store.hpp"

namespace seshat {
template Result<std::unique_ptr<Storage>> open_storage<>(const Config&);
template Result<StoppedNodeSummary> examine_stopped_node<>(const std::string&);
template Result<StoppedNodeSummary> recover_stopped_node<>(const std::string&, RecoveryMode);
template Result<void> rewrite_identity<>(const std::string&, const NodeIdentity&);
}  // namespace seshat
