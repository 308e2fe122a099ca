// The commands about keys, in a translation unit of their own, so that a change of one does not
// compile the node and the server again.
#define SESHAT_COMMANDS_UNIT
#include "seshat/add_ons/import.hpp"
#include "seshat/add_ons/script.hpp"
#include "seshat/add_ons/types.hpp"
#include "seshat/kv.hpp"

namespace seshat {
// Other units call these without seeing their bodies, so this one must keep a copy.
[[gnu::used]] static constexpr std::tuple kSharedFunctions(&kv::core_command_tables,
                                                           &add_ons::types, &add_ons::script,
                                                           &add_ons::import);
}  // namespace seshat
