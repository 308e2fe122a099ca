// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/on_node.hpp - connects the backups and BGSAVE to a node.
//
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_BACKUP_ON_NODE_HPP
#define SESHAT_ADD_ONS_BACKUP_ON_NODE_HPP

#include <unistd.h>

#include "seshat/add_ons/backup/background_save.hpp"
#include "seshat/add_ons/backup/service.hpp"
#include "seshat/node/add_on.hpp"
#include "seshat/node/client_store.hpp"

namespace seshat {

class BackupsOnNode final : public NodeAddOn, public BackupSource {
 public:
  explicit BackupsOnNode(NodeParts node) : node_(std::move(node)) {}

  // ---- NodeAddOn
  void tick() override { service_->tick(); }
  void on_stop() override { service_->refuse_new_backups(); }
  void close() override {
    background_save_.reset();
    service_.reset();
  }
  [[nodiscard]] bool try_serve_rpc(EncodedMessageKind kind, const std::string& request,
                                   Waiter& waiter) override {
    if (kind == EncodedMessageKind::kBackupRequest) service_->handle_peer_request(request, waiter);
    return kind == EncodedMessageKind::kBackupRequest;
  }
  void append_info(std::string_view section, std::string& out) const override {
    if (section != "persistence") return;
    const BgsaveStatus& status = background_save_->status();
    const auto format_seconds = [](bool is_known, std::uint64_t duration_ms) {
      return is_known ? std::to_string(duration_ms / 1000) : "-1";
    };
    node_info::append_field(out, "rdb_bgsave_in_progress", status.is_running ? 1 : 0);
    node_info::append_field(
        out, "rdb_current_bgsave_time_sec",
        format_seconds(status.is_running, node_.clock.now_ms() - status.started_at_ms));
    node_info::append_field(
        out, "rdb_last_bgsave_time_sec",
        format_seconds(status.last_duration_ms.has_value(), status.last_duration_ms.value_or(0)));
    node_info::append_field(out, "rdb_last_save_time", status.last_saved_at_secs);
    node_info::append_field(out, "rdb_last_bgsave_status",
                            status.last_error.empty() ? "ok" : "err");
  }

  // ---- BackupSource
  void begin_backup(const BackupService::StartCallback& done) override {
    service_->begin_backup(done);
  }
  void read_next_records(std::uint64_t id, const BackupService::ReadCallback& done) override {
    service_->read_next_records(id, done);
  }
  void include_acl_users(std::uint64_t id) override { service_->include_acl_users(id); }
  void end_backup(std::uint64_t id) override { service_->end_backup(id); }
  void start_bgsave() override { background_save_->begin(); }
  [[nodiscard]] const BgsaveStatus& save_status() const override {
    return background_save_->status();
  }
  [[nodiscard]] SqlState sql_state() const override {
    const auto& record = node_.local_member.membership().record();
    const bool has_had_sql =
        record && (record->sql_bootstrap_node_incarnation != 0 || record->has_restored_sql);
    if (!node_.local_member.is_sql_turned_off() && (node_.config.sql.enabled || has_had_sql))
      return SqlState::kInUse;
    const bool has_files = ::access((node_.config.node.data_dir + "/sql").c_str(), F_OK) == 0;
    return has_files ? SqlState::kUnused : SqlState::kNone;
  }

 private:
  [[nodiscard]] BackupService::Environment service_environment() const {
    ClientStore& store = node_.client_store;
    return {node_.storage,
            node_.clock,
            node_.post,
            [&store](GroupId group, Waiter& waiter) { store.notify_when_caught_up(group, waiter); },
            [this, &store](GroupId group, Refusal refusal) {
              const bool may_redirect = store.routing_table().is_unsharded_cluster() &&
                                        node_.config.client.mode == ServerMode::kCluster;
              return store.format_refusal_error(
                  group, may_redirect ? std::optional<Slot>(0) : std::nullopt, refusal, {});
            },
            [this] { return node_.local_member.membership().cluster_id(); },
            [this](GroupId group) {
              return node_.local_member.placement().find_remote_leadership(group);
            },
            [&store](NodeId node, const std::string& request, Waiter& waiter) {
              store.request_forwarder().send_backup_request(
                  node, request, BackupService::kClientIdleTimeoutMs, waiter);
            },
            store.routing_table(),
            &store.coordinator()};
  }

  const NodeParts node_;
  std::optional<BackupService> service_{service_environment()};
  std::optional<BackgroundSave> background_save_{
      std::in_place, *service_,
      BackgroundSave::Environment{node_.config.node.data_dir + "/dump.rdb",
                                  node_.config.limits.min_free_disk_mb, node_.post, node_.clock,
                                  node_.logger}};
};

inline std::unique_ptr<NodeAddOn> open_backups(const NodeParts& node) {
  return std::make_unique<BackupsOnNode>(node);
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_BACKUP_ON_NODE_HPP
