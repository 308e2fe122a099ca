// The commands about keys, in a translation unit of their own, so that a change of one does not
// compile the node and the server again.
#define SESHAT_COMMANDS_UNIT
#include "seshat/add_ons/import.hpp"
#include "seshat/add_ons/script.hpp"
#include "seshat/add_ons/types.hpp"
#include "seshat/kv.hpp"

namespace seshat {
template std::vector<CommandTable> kv::core_command_tables<>();
template AddOn add_ons::types<>();
template AddOn add_ons::script<>();
template AddOn add_ons::import <>();
}  // namespace seshat
