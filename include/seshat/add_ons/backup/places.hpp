// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/places.hpp - reads, writes and lists backups in files, pipes ("-") and at URLs.
//
// Threads: one owner for each object; every function blocks its caller.
#ifndef SESHAT_ADD_ONS_BACKUP_PLACES_HPP
#define SESHAT_ADD_ONS_BACKUP_PLACES_HPP

#include <optional>
#include <string>
#include <vector>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/backup/rclone.hpp"

namespace seshat::backup {

// The suffix of a backup's file name until its upload is complete.
inline constexpr std::string_view kPartialUploadSuffix = ".partial";

// Reads a backup from a file, a URL or stdin.
class InputFile {
 public:
  // Opens `location`: a file path, a URL for rclone, or "-" for the standard input.
  [[nodiscard]] static Result<InputFile> open(const std::string& location) {
    InputFile input(location == "-" ? "the standard input" : location);
    if (is_url(location)) {
      input.download_.emplace(location);
    } else {
      input.file_ = FileHandle(location == "-" ? ::dup(STDIN_FILENO)
                                               : ::open(location.c_str(), O_RDONLY | O_CLOEXEC));
      struct ::stat file_stat{};
      if (input.file_.fd() < 0 || ::fstat(input.file_.fd(), &file_stat) != 0)
        return detail::file_error(input.display_name_, "can't be opened");
      if (S_ISDIR(file_stat.st_mode)) return Error{location + " is a directory, not a backup"};
      if (S_ISREG(file_stat.st_mode))
        input.size_bytes_ = static_cast<std::uint64_t>(file_stat.st_size);
    }
    std::string prefix(16, '\0');
    const Result<std::size_t> prefix_bytes = input.read(prefix.data(), prefix.size());
    if (!prefix_bytes) return Error{location + ": " + prefix_bytes.error().text};
    if (*prefix_bytes == 0 && input.download_)
      return Error{location + ": " += Rclone::kNotFoundMessage};
    input.first_bytes_ = prefix.substr(0, *prefix_bytes);
    input.bytes_read_ = 0;
    return input;
  }

  // Reads the next `size` bytes, or fewer at the end. Returns how many were read.
  [[nodiscard]] Result<std::size_t> read(char* buffer, std::size_t size) {
    const std::size_t bytes_from_cache =
        bytes_read_ < first_bytes_.size() ? first_bytes_.copy(buffer, size, bytes_read_) : 0;
    Result<std::size_t> bytes_from_input =
        download_ ? download_->read(buffer + bytes_from_cache, size - bytes_from_cache)
                  : read_up_to(file_.fd(), buffer + bytes_from_cache, size - bytes_from_cache,
                               display_name_);
    if (!bytes_from_input) return bytes_from_input;
    bytes_read_ += bytes_from_cache + *bytes_from_input;
    return bytes_from_cache + *bytes_from_input;
  }

  // Restarts reading at the first byte. A pipe or a URL can't seek. To read one twice, call
  // rewind() before the first read() too; this copies the input to a temporary file.
  [[nodiscard]] Result<void> rewind() {
    if (Result<void> copy_result = size_bytes_ == 0 ? copy_to_temporary_file() : Result<void>();
        !copy_result)
      return copy_result;
    bytes_read_ = 0;
    if (::lseek(file_.fd(), static_cast<off_t>(first_bytes_.size()), SEEK_SET) >= 0) return {};
    return detail::file_error(display_name_, "can't be read again");
  }

  [[nodiscard]] const std::string& name() const { return display_name_; }
  // Returns the first 16 bytes of the file, which identify its format.
  [[nodiscard]] std::string_view first_bytes() const { return first_bytes_; }
  // Returns the size of the file, or 0 if the size is unknown.
  [[nodiscard]] std::uint64_t size_bytes() const { return size_bytes_; }
  // Returns how many bytes were read since open() or the last rewind().
  [[nodiscard]] std::uint64_t bytes_read() const { return bytes_read_; }

 private:
  explicit InputFile(std::string name) : display_name_(std::move(name)) {}

  [[nodiscard]] Result<void> copy_to_temporary_file() {
    Result<FileHandle> temporary_file = create_temporary_file();
    if (!temporary_file) return temporary_file.error();
    for (std::array<char, 65'536> buffer{};;) {
      const Result<std::size_t> chunk_bytes = read(buffer.data(), buffer.size());
      if (!chunk_bytes) return chunk_bytes.error();
      const Result<void> write_result =
          write_all(temporary_file->fd(), {buffer.data(), *chunk_bytes}, "a temporary file");
      if (!write_result)
        return Error{write_result.error().text + " (TMPDIR names another directory)"};
      if (*chunk_bytes < buffer.size()) break;
    }
    file_ = *std::move(temporary_file);
    download_.reset();
    size_bytes_ = bytes_read_;
    return {};
  }

  std::string display_name_;
  FileHandle file_;
  std::optional<Download> download_;
  std::string first_bytes_;
  std::uint64_t size_bytes_ = 0;
  std::uint64_t bytes_read_ = 0;
};

// The destination of a backup: a file, a URL or stdout. An interrupted backup must not look like a
// complete one, so it has a temporary name until commit(). A bucket needs no such name, and
// renaming would need the right to delete.
class OutputFile {
 public:
  // Opens `location` for writing. A local file is written to `temporary_path` until commit().
  [[nodiscard]] static Result<OutputFile> create(const std::string& location,
                                                 const std::string& temporary_path) {
    OutputFile output;
    output.location_ = location;
    if (is_url(location)) {
      const Result<bool> is_atomic = Rclone::has_atomic_uploads(location);
      if (!is_atomic) return Error{location + ": " + is_atomic.error().text};
      output.upload_url_ = location + std::string(*is_atomic ? "" : kPartialUploadSuffix);
      auto rclone = Rclone::start({"rcat", output.upload_url_});
      if (!rclone) return Error{location + ": " + rclone.error().text};
      output.rclone_ = *std::move(rclone);
    } else if (location != "-") {
      if (Result<void> check_result = check_destination_path(location); !check_result)
        return check_result.error();
      Result<AtomicFile> file = AtomicFile::create(location, temporary_path);
      if (!file) return file.error();
      output.file_.emplace(*std::move(file));
    }
    return output;
  }

  [[nodiscard]] Result<void> write(std::string_view bytes) {
    if (rclone_) return prefix_error_with_location(rclone_->write(bytes));
    return file_ ? file_->write(bytes) : write_all(STDOUT_FILENO, bytes, "the standard output");
  }

  // Finishes writing the backup, and gives the file its final name.
  [[nodiscard]] Result<void> commit() {
    if (!rclone_) return file_ ? file_->commit() : Result<void>();
    if (Result<void> upload_result = rclone_->finish(); !upload_result || upload_url_ == location_)
      return prefix_error_with_location(upload_result);
    const auto rename_result = Rclone::run({"moveto", "--ignore-times", upload_url_, location_});
    return rename_result ? Result<void>() : prefix_error_with_location(rename_result.error());
  }

 private:
  // Rejects paths that are probably mistakes: an existing file that is not a backup, and rclone's
  // "remote:path" syntax. A name such as "backup-12:30" is allowed, because a digit follows the
  // colon.
  [[nodiscard]] static Result<void> check_destination_path(const std::string& path) {
    const std::size_t colon_index = path.find(':');
    if (colon_index < path.find('/') &&
        (path[colon_index + 1] < '0' || path[colon_index + 1] > '9'))
      return Error{path + " would be a local file: write rclone://REMOTE/PATH, or begin with ./"};
    std::error_code ignored;
    if (!std::filesystem::is_regular_file(std::filesystem::symlink_status(path, ignored)))
      return {};
    const Result<InputFile> existing_file = InputFile::open(path);
    if (!existing_file || existing_file->first_bytes().empty() ||
        existing_file->first_bytes().starts_with("seshat backup ") ||
        existing_file->first_bytes().starts_with("REDIS"))
      return {};
    return Error{path + " exists, and is not a backup: choose another name, or delete it"};
  }

  [[nodiscard]] Result<void> prefix_error_with_location(const Result<void>& result) const {
    return result ? result : Error{location_ + ": " + result.error().text};
  }

  std::string location_;
  std::string upload_url_;
  std::optional<AtomicFile> file_;
  std::unique_ptr<Rclone> rclone_;
};

[[nodiscard]] inline std::string join_path(const std::string& folder, std::string_view name) {
  return folder + (folder.ends_with('/') ? "" : "/") += name;
}

// Returns the sorted file names in `folder`, or an empty list if the folder does not exist.
[[nodiscard]] inline Result<std::vector<std::string>> list_folder(const std::string& folder) {
  std::vector<std::string> names;
  if (is_url(folder)) {
    Result<std::string> listing = Rclone::run({"lsf", "--files-only", folder});
    if (!listing && listing.error().text == Rclone::kNotFoundMessage) return names;
    if (!listing) return Error{folder + ": " + listing.error().text};
    for (const std::string_view name : split(*listing, "\n")) names.emplace_back(name);
  } else {
    std::error_code error;
    for (std::filesystem::directory_iterator entry(folder, error), end; !error && entry != end;
         entry.increment(error))
      names.push_back(entry->path().filename().string());
    if (error && error != std::errc::no_such_file_or_directory)
      return Error{folder + " can't be read: " + error.message()};
  }
  std::ranges::sort(names);
  return names;
}

[[nodiscard]] inline Result<void> remove_file(const std::string& location) {
  if (!is_url(location))
    return ::unlink(location.c_str()) == 0 || errno == ENOENT
               ? Result<void>()
               : detail::file_error(location, "can't be deleted");
  const auto remove_result = Rclone::run({"deletefile", location});
  if (remove_result) return {};
  // For some kinds of storage, rclone's error does not show that the file was gone already.
  if (const auto names = list_folder(location); names && names->empty()) return {};
  return Error{location + " can't be deleted: " + remove_result.error().text};
}

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_PLACES_HPP
