// SPDX-License-Identifier: Apache-2.0
// seshat/seshat.hpp - includes all public headers, and so is the table of contents.
//
// Each component has a public header x.hpp, and keeps its implementation in the folder x/. To use a
// component, include only its public header. The folders form layers, listed here from the bottom
// up. Each uses only the layers with lower numbers (scripts/check-layers). See
// docs/architecture.md.
#ifndef SESHAT_SESHAT_HPP
#define SESHAT_SESHAT_HPP

// 1. These need only the standard library (tls.hpp and SHA: OpenSSL), and can be copied into any project.
//    base/ contains general tools.
#include "seshat/base/log_queue.hpp"  // writes log lines on its own thread
#include "seshat/base/signals.hpp"    // sets up the signal handling of a program
#include "seshat/pgwire.hpp"          // messages of the PostgreSQL protocol
#include "seshat/raft.hpp"            // the Raft consensus algorithm as a state machine without I/O
#include "seshat/resp.hpp"            // the Redis protocol: parsers and a writer
#include "seshat/slots.hpp"           // the hash slots of Redis Cluster
#include "seshat/tls.hpp"             // TLS on bytes in memory, without sockets
#include "seshat/version.hpp"         // the version of Seshat

// 2. What an add-on is. format/: records and messages as bytes. config/: settings.
//    collections/: hashes, lists, sets, sorted sets and streams as rows; it has no public header.
#include "seshat/add_on.hpp"
#include "seshat/config.hpp"              // settings from a TOML file, the environment and flags
#include "seshat/config/credentials.hpp"  // certificates, keys and secrets from their files
#include "seshat/format/codec.hpp"        // converts records and operations to bytes and back

// 3. cluster/: Raft groups and members. service/: a small Raft service for other programs; the
//    server does not use it.
#include "seshat/service.hpp"            // replicates a state machine of your own
#include "seshat/service/simulator.hpp"  // tests that state machine

// 4. Keys and their commands, the disk, and the network between nodes.
#include "seshat/kv.hpp"     // the data commands, and how log entries are applied
#include "seshat/peer.hpp"   // streams between nodes (gRPC)
#include "seshat/store.hpp"  // Raft logs, votes and data on disk (RocksDB)

// 5. One node: connects Raft groups, disk and network.
#include "seshat/node.hpp"

// 6. Redis clients. The core ends here.
#include "seshat/server.hpp"

// 7. Further types, scripts, imports, backups, SQL and HTTP.
#include "seshat/add_ons.hpp"

// 8. Programs: the subcommands of `seshat`, and a node inside your own program.
#include "seshat/add_ons/cli.hpp"
#include "seshat/database.hpp"                // the embedding API: open, get, set
#include "seshat/database/embedded_node.hpp"  // the implementation of database.hpp

#endif  // SESHAT_SESHAT_HPP
