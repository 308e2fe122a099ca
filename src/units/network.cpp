// A translation unit of its own, so that builds run in parallel and changes of other parts do not
// compile it again. The code is in seshat/peer.hpp.
#include "seshat/peer.hpp"

namespace seshat {
template Result<std::unique_ptr<Network>> open_network<>(const Config&, const PeerSecurity&,
                                                         const Logger&, const NetworkSettings&,
                                                         PeerEvents&);
template std::vector<Result<CallReply>> call_nodes<>(const MultiNodeCall&, const PeerSecurity&);
}  // namespace seshat
