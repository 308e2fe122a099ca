// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import.hpp - `seshat import`: copies the keys of a running Redis or Seshat.
//
//   ServerKeyScanner (cli/import/running_keys.hpp) ───┬──> a running cluster
//                                                     └──> a new data directory
//   --follow, --finish: cli/import/follow.hpp       --verify: cli/import/verify.hpp
//
// A first pass checks the type and size of every key. If a key has a type that Seshat does not
// support, nothing is written. This pass reads each collection in full, because no Redis command
// reports the size of the longest element. A second pass copies the keys.
//
// An import into a running cluster saves a checkpoint file in the current directory, about every
// 10,000 keys. After an interruption, running the same command resumes from the checkpoint. A
// restart of the source invalidates the checkpoint.
//
// Memory:  about 16 MB of values at a time, or a single larger value.
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_HPP

#include <algorithm>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <memory>
#include <ostream>
#include <string>
#include <system_error>
#include <utility>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/import/follow.hpp"
#include "seshat/add_ons/cli/import/running_keys.hpp"
#include "seshat/add_ons/cli/import/verify.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/cli/restore.hpp"
#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/kv/leader_clock.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// ---- Checkpoints --------------------------------------------------------------------------------

namespace detail {

// A checkpoint file from which an interrupted import can resume. The file has one line: source id,
// target id, SCAN cursor, and number of keys copied. The file is created before any key is copied.
// Otherwise an import that is interrupted early could not resume, and would be refused because the
// target is no longer empty.
class ImportCheckpoint {
 public:
  explicit ImportCheckpoint(const Options& options)
      : path_("seshat-import-" + address_for_file_name(options.source_url.address) +
              (options.source_url.database ? "-" + std::to_string(*options.source_url.database)
                                           : "") +
              "-to-" + address_for_file_name(options.address) +
              (options.target_database != options.source_url.database
                   ? "-" + std::to_string(*options.target_database)
                   : "")) {}

  // Sets the source's run id and the target's cluster id. If either is empty, save() does nothing.
  void set_server_ids(std::string run_id, std::string cluster_id) {
    source_run_id_ = std::move(run_id);
    target_cluster_id_ = std::move(cluster_id);
  }
  // Loads the checkpoint of an interrupted import between the same servers. Returns false if there
  // is no such checkpoint.
  [[nodiscard]] bool try_load() {
    std::string run_id;
    std::string cluster_id;
    std::string saved_scan_position;
    std::uint64_t saved_key_count = 0;
    std::ifstream file(path_);
    const bool has_same_servers =
        file >> run_id >> cluster_id >> saved_scan_position >> saved_key_count &&
        run_id == source_run_id_ && cluster_id == target_cluster_id_;
    if (!has_same_servers) return false;
    scan_position = std::move(saved_scan_position);
    copied_key_count = saved_key_count;
    return true;
  }
  // Writes the server ids, the scan cursor and the key count to a file, so that the import can
  // resume.
  [[nodiscard]] Result<void> save() const {
    if (source_run_id_.empty() || target_cluster_id_.empty()) return {};
    Result<backup::AtomicFile> file = backup::AtomicFile::create(path_);
    if (!file) return file.error();
    Result<void> written =
        file->write(source_run_id_ + " " + target_cluster_id_ + " " + scan_position + " " +
                    std::to_string(copied_key_count) + "\n");
    return written ? file->commit() : written;
  }
  // Deletes the checkpoint file, ignoring errors.
  void remove() const {
    std::error_code ignored;
    std::filesystem::remove(path_, ignored);
  }

  std::string scan_position = "0";
  std::uint64_t copied_key_count = 0;

 private:
  // Formats `address` as "host-port", for use in a file name.
  static std::string address_for_file_name(const HostPort& address) {
    return address.host + "-" + std::to_string(address.port);
  }

  const std::string path_;
  // The run id of the source Redis. Redis picks a new run id at each restart. A saved checkpoint is
  // valid only for the same run id.
  std::string source_run_id_;
  std::string target_cluster_id_;
};

// Copies the remaining keys to the cluster, and stores a checkpoint about every 10,000 keys.
inline Result<void> copy_keys_with_checkpoints(ServerKeyScanner& scanner,
                                               RunningClusterWriter& writer,
                                               ImportCheckpoint& checkpoint,
                                               ProgressLine& progress) {
  constexpr std::uint64_t kKeysPerCheckpoint = 10'000;
  std::uint64_t checkpointed_key_count = checkpoint.copied_key_count;
  std::uint64_t copied_bytes = 0;
  for (backup::Record record;;) {
    const Result<bool> has_record = scanner.next(record);
    if (!has_record) return has_record.error();
    if (!*has_record) return writer.finish();
    if (Result<void> added = writer.add(record); !added) return added;
    if (record.is_first_record_of_key()) ++checkpoint.copied_key_count;
    copied_bytes += record.value.size();
    if (progress.is_redraw_due()) {
      progress.redraw(checkpoint.copied_key_count, scanner.info().key_count,
                      checkpoint.copied_key_count, copied_bytes);
    }
    const bool is_checkpoint_due =
        checkpoint.copied_key_count - checkpointed_key_count >= kKeysPerCheckpoint;
    if (!is_checkpoint_due || !scanner.is_scan_page_exhausted()) continue;
    if (Result<void> written = writer.finish(); !written) return written;
    checkpointed_key_count = checkpoint.copied_key_count;
    if (scanner.scan_position().empty()) continue;  // no SCAN cursor to save at a database's end
    checkpoint.scan_position = scanner.scan_position();
    if (Result<void> stored = checkpoint.save(); !stored) return stored;
  }
}

inline CommandOutcome import_into_cluster(const Options& options, ServerKeyScanner& scanner,
                                          std::ostream& err, std::uint64_t& key_count) {
  std::unique_ptr<Client> client;
  const std::string target_info_reply =
      call_with_retries(options, {"INFO", "raft", "keyspace"}, client, err).reply.text;
  client.reset();
  ImportCheckpoint checkpoint(options);
  checkpoint.set_server_ids(scanner.source_run_id(),
                            parse_info_field(target_info_reply, "raft_cluster_id"));
  // The options for writing to the target cluster.
  Options target_options = options;
  backup::RecordStats record_stats;
  ProgressLine progress(err);
  if (!parse_keyspace_info(target_info_reply).empty() && checkpoint.try_load()) {
    err << "seshat: continuing after " << format_with_commas(checkpoint.copied_key_count)
        << " keys\n";
    scanner.resume_scan_at(checkpoint.scan_position);
    record_stats.highest_database = scanner.highest_database();
    target_options.is_forced = true;
  } else {
    const Result<backup::RecordStats> scanned_stats = scanner.collect_key_stats(progress, err);
    if (!scanned_stats) return make_refusal_outcome(scanned_stats.error().text);
    record_stats = *scanned_stats;
  }
  RunningClusterWriter writer(target_options, err);
  if (Result<void> restore_check = writer.check_can_restore(record_stats); !restore_check)
    return make_refusal_outcome(restore_check.error().text);
  if (Result<void> stored = checkpoint.save(); !stored)
    return make_refusal_outcome(stored.error().text);
  const Result<void> copied = copy_keys_with_checkpoints(scanner, writer, checkpoint, progress);
  key_count = checkpoint.copied_key_count;
  if (!copied) {
    return {writer.may_have_written_keys() ? kInProgress : kRefused,
            copied.error().text +
                ". Repeat the command to continue. If it then refuses a cluster that is not empty, "
                "add --force"};
  }
  checkpoint.remove();
  return {kDone};
}

inline CommandOutcome import_into_directory(const Options& options, ServerKeyScanner& scanner,
                                            std::ostream& err, std::uint64_t& key_count) {
  ProgressLine progress(err);
  const Result<backup::RecordStats> record_stats = scanner.collect_key_stats(progress, err);
  if (!record_stats) return make_refusal_outcome(record_stats.error().text);
  auto writer = NewClusterWriter::create(options.data_dir);
  const Result<void> started =
      writer ? (*writer)->start_node_and_wait(
                   {options.node_id, std::max<std::uint64_t>(options.shard_count, 1)})
             : writer.error();
  if (!started) return make_refusal_outcome(started.error().text + "; nothing was written");
  const Result<std::uint64_t> copied_key_count =
      backup::copy_records(scanner, **writer, [&](std::uint64_t copied_count) {
        if (progress.is_redraw_due())
          progress.redraw(copied_count, record_stats->key_count, copied_count, 0);
      });
  if (!copied_key_count) return make_refusal_outcome(copied_key_count.error().text);
  key_count = *copied_key_count;
  return {kDone};
}

// Compares the keys of the source server with those of the target cluster, and fails if they
// differ.
inline CommandOutcome verify_import(const Options& options, std::ostream& err,
                                    std::uint64_t& key_count) {
  ServerKeyScanner source(options);
  if (Result<void> connected = source.connect_to_masters(); !connected)
    return make_refusal_outcome(connected.error().text);
  KeyspaceComparison comparison;
  {
    ProgressLine progress(err);
    Result<std::uint64_t> digested_key_count = comparison.collect_digests(
        source, KeyspaceComparison::kSource, options.source_url.database, progress);
    if (!digested_key_count) return make_refusal_outcome(digested_key_count.error().text);
    std::unique_ptr<Client> client;
    CommandOutcome backup_begin_outcome =
        call_with_retries(options, {"SESHAT.BACKUP", "BEGIN"}, client, err);
    if (backup_begin_outcome.exit_code != kDone) return backup_begin_outcome;
    NodeBackupReader target(std::move(client), backup_begin_outcome.reply, options);
    digested_key_count = comparison.collect_digests(target, KeyspaceComparison::kTarget,
                                                    options.target_database, progress);
    if (!digested_key_count) return make_refusal_outcome(digested_key_count.error().text);
    key_count = *digested_key_count;
  }
  report_skipped_keys(source, err);
  const auto differences = comparison.compare(LeaderClock::system_time_ms());
  if (!differences) return make_refusal_outcome(differences.error().text);
  if (differences->count == 0) return {kDone};
  return make_refusal_outcome("keys or fields differ, " + format_with_commas(differences->count) +
                              " in all (writes during the comparison count, too):\n  " +
                              join_strings(differences->examples, "\n  "));
}

inline CommandOutcome dispatch_import_mode(const Options& options, std::ostream& out,
                                           std::ostream& err, std::uint64_t& key_count) {
  // Test the connections first, so that a wrong address or password fails at once.
  if (!options.should_finish_import || !options.is_forced) {
    if (const auto connected = ImportSource(options).connect(options.source_url.address);
        !connected)
      return connected.error();
  }
  if (std::unique_ptr<Client> client; options.targets_running_cluster) {
    if (CommandOutcome connected = connect(options, client); connected.exit_code != kDone)
      return connected;
  }
  const auto run_verification = [&] { return verify_import(options, err, key_count); };
  if (options.should_follow_source) return ContinuousImport(options, out, err).run();
  if (options.should_finish_import) return finish_import(options, err, run_verification);
  if (options.should_verify) return run_verification();
  ServerKeyScanner scanner(options);
  if (Result<void> connected = scanner.connect_to_masters(); !connected)
    return make_refusal_outcome(connected.error().text);
  if (!scanner.function_list_error().empty())
    err << "seshat: functions are not copied: " << scanner.function_list_error() << "\n";
  CommandOutcome outcome = options.targets_running_cluster
                               ? import_into_cluster(options, scanner, err, key_count)
                               : import_into_directory(options, scanner, err, key_count);
  if (options.should_skip_unsupported) scanner.report_skipped_keys(err);
  return outcome;
}

inline std::string import_summary_text(const Options& options, const std::string& finish_message,
                                       std::uint64_t key_count) {
  const bool shows_key_count =
      options.should_verify || !(options.should_follow_source || options.should_finish_import);
  if (options.prints_json)
    return shows_key_count ? format_json_line({{"ok", true}, {"keys", key_count}})
                           : format_json_line({{"ok", true}, {"message", finish_message}});
  if (options.should_follow_source) return "the import was finished\n";
  std::string text = options.should_verify
                         ? "both sides have the same " + format_with_commas(key_count) + " keys\n"
                         : "";
  if (options.should_finish_import) text += "finished: " + finish_message + "\n";
  return text.empty() ? "imported " + format_with_commas(key_count) + " keys" +
                            hint_for_starting_node(options) + "\n"
                      : text;
}

}  // namespace detail

// Runs `seshat import`, and returns the exit code.
[[nodiscard]] inline int run_import(const Options& options, std::ostream& out, std::ostream& err) {
  std::uint64_t key_count = 0;
  const detail::CommandOutcome outcome = detail::dispatch_import_mode(options, out, err, key_count);
  if (outcome.exit_code != kDone) return detail::report_failure(options, outcome, out, err);
  out << detail::import_summary_text(options, outcome.reply.text, key_count) << std::flush;
  return kDone;
}

// Parses the source's URL, and checks the flags of `seshat import`.
[[nodiscard]] inline Result<void> check_import_options(Options& options) {
  if (Result<void> checked = check_restore_options(options); !checked) return checked;
  const bool finishes_or_verifies = options.should_finish_import || options.should_verify;
  if ((options.should_follow_source || finishes_or_verifies) && !options.targets_running_cluster)
    return Error{"--follow, --finish and --verify need --into HOST:PORT"};
  if (options.should_follow_source && finishes_or_verifies)
    return Error{"--follow keeps running: use --finish or --verify in a second command"};
  const Result<ServerUrl> url = parse_server_url(options.positional_argument);
  if (!url) return url.error();
  options.source_url = *url;
  options.expects_only_database_0 = options.target_database && !url->database;
  if (options.expects_only_database_0) options.source_url.database = 0;
  if (!options.target_database) options.target_database = url->database;
  if (url->password.empty()) options.source_url.password = options.environment["REDISCLI_AUTH"];
  if (options.source_url.password.empty() && !url->user.empty())
    return Error{"the user name in the URL needs a password: set REDISCLI_AUTH in the environment"};
  const auto& [certificate, private_key, ca_certificates] = options.source_tls_files;
  if (certificate.path.empty() != private_key.path.empty())
    return Error{"--tls-cert-file and --tls-key-file belong together"};
  if (!url->uses_tls && !(certificate.path.empty() && ca_certificates.path.empty()))
    return Error{"the --tls-...-file flags are for a URL that begins with rediss://"};
  return {};
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_HPP
