// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in seshat/store.hpp and seshat/add_ons/cli/recovery/store.hpp.
#include "seshat/add_ons/cli/recovery/store.hpp"
#include "seshat/store.hpp"

namespace seshat {
// Other units call these without seeing their bodies, so this one must keep a copy.
[[gnu::used]] static constexpr std::tuple kSharedFunctions(&open_storage, &examine_stopped_node,
                                                           &recover_stopped_node,
                                                           &rewrite_identity);
}  // namespace seshat
