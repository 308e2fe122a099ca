// Runs seeds and writes an HTML file that shows what happened: one run, or two to compare.
//
//   PageWriter writer("build/sim-7.html", {});
//   const Result result = writer.run(7, {});
//   if (!writer.write()) ...
#ifndef SESHAT_TESTS_SIM_PAGE_HPP
#define SESHAT_TESTS_SIM_PAGE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <fstream>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/http/page.hpp"
#include "seshat/base/log.hpp"
#include "sim/recording.hpp"
#include "sim/shrink.hpp"
#include "sim/simulation.hpp"

namespace seshat::sim {

// False: the file can't be written.
[[nodiscard]] inline bool save(const std::string& path, const std::string& text) {
  std::ofstream file(path, std::ios::binary);
  file << text;
  file.close();
  return bool(file);
}

class PageWriter {
 public:
  struct Shown {
    bool all_groups = false;
    Recording::Selection selection = {};
  };
  PageWriter(std::string path, Shown shown) : path_(std::move(path)), shown_(shown) {}

  // Call it once or twice.
  Result run(std::uint64_t seed, Options options) {
    Recording& recording = recording_.emplace(shown_.all_groups);
    options.recording = &recording;
    seed_ = seed;
    options_ = options;
    Result result = sim::run(seed, options);
    add(result.violation.value_or(""));
    return result;
  }
  // The product has found a broken invariant during run(), and the process will end.
  void broke_invariant() {
    if (!recording_) return;
    recording_->violation(recording_->last_us(), "invariant",
                          "a broken invariant of Seshat itself");
    add("broken invariant");
  }
  [[nodiscard]] bool write() const { return save(path_, page_); }
  [[nodiscard]] const std::string& path() const { return path_; }

 private:
  void add(const std::string& violation);

  std::string path_;
  Shown shown_;
  std::string page_ = std::string(kRaftPage);
  std::string suffix_;  // of the names of elements
  // Of the current run
  std::uint64_t seed_ = 0;
  Options options_;
  std::optional<Recording> recording_;
};

namespace page_detail {

// No text may end the element that contains it.
inline void append_element(std::string& page, const std::string& attributes,
                           std::string_view text) {
  page += "<script " + attributes + ">\n";
  for (std::size_t at = 0; at < text.size();) {
    const std::size_t end = std::min(text.find("</", at), text.size());
    page.append(text, at, end - at);
    if (end < text.size()) page += "<\\/";
    at = end + 2;
  }
  page += "</script>\n";
}

}  // namespace page_detail

inline void PageWriter::add(const std::string& violation) {
  const std::string seed = std::to_string(seed_);
  const std::string packet = std::to_string(options_.delivers_packet);
  const std::string without =
      options_.without.empty() ? "" : " --without " + format_list(options_.without);
  const std::string groups = shown_.all_groups ? " --all-groups" : "";
  const std::string command = "scripts/sim --show " + seed + without + groups;
  const bool delivers = options_.delivers_packet != 0;
  std::string about = "{\"title\":";
  append_json_string(about, "Seed " + seed +
                                (delivers ? " with packet " + packet + " delivered" : "") +
                                (violation.empty() ? "" : ": " + violation));
  about += ",\"seed\":" + seed + ",\"command\":";
  append_json_string(about, command + (delivers ? " --deliver " + packet : ""));
  about += ",\"deliver_command\":";
  append_json_string(about, command + " --deliver PACKET");
  page_detail::append_element(page_, "id=\"about" + suffix_ + R"(" type="application/json")",
                              about + "}\n");
  page_detail::append_element(page_, "id=\"events" + suffix_ + R"(" type="application/x-ndjson")",
                              recording_->select(shown_.selection));
  recording_.reset();
  suffix_ = "-2";
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_PAGE_HPP
