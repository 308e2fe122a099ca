// The commands about keys, in a translation unit of their own, so that a change of one does not
// compile the node and the server again.
#define SESHAT_COMMANDS_UNIT
#include "seshat/kv.hpp"

template const seshat::CommandIndex& seshat::kv::command_index<>();
