// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in seshat/node.hpp.
#include "seshat/add_ons/backup/on_node.hpp"
#include "seshat/add_ons/cli/recovery/plan.hpp"
#include "seshat/add_ons/sql/on_node.hpp"
#include "seshat/node/open.hpp"
#include "seshat/node/open_node.hpp"

namespace seshat {
template Result<std::unique_ptr<LocalNode>> open_node<>(const Config&, const PeerSecurity&,
                                                        const Logger&,
                                                        LocalNode::EventLoopCallbacks, std::string);
template Result<std::unique_ptr<LocalNode>> Node::start<>(const Config&, NodeEnvironment,
                                                          const Logger&, EventLoopCallbacks);
template Result<RecoveryPlan> plan_recovery<>(const SurvivingNode&, const std::string&,
                                              std::uint64_t);
template std::unique_ptr<NodeAddOn> open_backups<>(const NodeParts&);
template std::unique_ptr<NodeAddOn> sql::open_group<>(const NodeParts&);
// Other units call these without seeing their bodies, so this one must keep a copy.
[[gnu::used]] static constexpr std::pair kSharedFunctions(&kv::apply_command, &kv::keys_of);
}  // namespace seshat
