// scene.hpp - The language of the scenes: plain English, one command in a line.
//
//   3 nodes
//   wait until there is a leader
//   client sets x to 1
//   the leader crashes
//
// A form is the text of a command. Its words in capitals are places for something else:
//
//   N              a number
//   KEY, VALUE     any word; NAME as well
//   NODE           "node 2", or "the leader"
//   NODES          numbers of nodes: "1 2 3"
//   SIDES          the same in groups: "1 2 | 3"
//
// Everything after # is a comment. After one that asks a question, the lab waits for the Enter key.
#ifndef SESHAT_LEARN_SCENE_HPP
#define SESHAT_LEARN_SCENE_HPP

#include <algorithm>
#include <array>
#include <cctype>
#include <cstddef>
#include <optional>
#include <sstream>
#include <stdexcept>
#include <string>
#include <string_view>
#include <vector>

namespace lab {

using Words = std::vector<std::string>;

// The scene asks for something that is wrong or impossible.
class SceneError : public std::runtime_error {
 public:
  using std::runtime_error::runtime_error;
};

inline Words words_of(std::string_view text) {
  std::istringstream in{std::string(text)};
  Words words;
  for (std::string word; in >> word;) words.push_back(word);
  return words;
}

inline bool is_number(const std::string& word) {
  return !word.empty() && word.size() < 10 &&
         std::all_of(
             word.begin(), word.end(), [](unsigned char c) { return std::isdigit(c) != 0; });
}

// How many words from `at` on fit the place; 0: they do not.
inline std::size_t fit(std::string_view place, const Words& words, std::size_t at) {
  if (at >= words.size()) return 0;
  if (place == "N") return is_number(words[at]) ? 1 : 0;
  if (place == "KEY" || place == "VALUE" || place == "NAME") return 1;
  if (place == "NODE") {
    if (at + 1 >= words.size()) return 0;
    const bool named = words[at] == "node" && is_number(words[at + 1]);
    return named || (words[at] == "the" && words[at + 1] == "leader") ? 2 : 0;
  }
  if (place == "NODES" || place == "SIDES") {
    std::size_t end = at;
    while (end < words.size() &&
           (is_number(words[end]) || (place == "SIDES" && words[end] == "|"))) {
      ++end;
    }
    return end - at;
  }
  return words[at] == place ? 1 : 0;
}

// The words for each place of the form; nullopt if `text` does not have this form.
inline std::optional<Words> match(std::string_view form, std::string_view text) {
  const Words words = words_of(text);
  Words found;
  std::size_t at = 0;
  for (const std::string& part : words_of(form)) {
    const std::size_t count = fit(part, words, at);
    if (count == 0) return std::nullopt;
    const bool is_place = std::isupper(static_cast<unsigned char>(part[0])) != 0;
    if (is_place) {
      std::string& place = found.emplace_back();
      for (std::size_t i = at; i < at + count; ++i) place += (i == at ? "" : " ") + words[i];
    }
    at += count;
  }
  if (at != words.size()) return std::nullopt;
  return found;
}

// How many letters must change to make one text of the other (Levenshtein).
inline std::size_t distance(std::string_view a, std::string_view b) {
  std::vector<std::size_t> row(b.size() + 1);
  for (std::size_t j = 0; j <= b.size(); ++j) row[j] = j;
  for (std::size_t i = 1; i <= a.size(); ++i) {
    std::size_t diagonal = row[0];
    row[0] = i;
    for (std::size_t j = 1; j <= b.size(); ++j) {
      const std::size_t change = diagonal + (a[i - 1] == b[j - 1] ? 0 : 1);
      diagonal = row[j];
      row[j] = std::min({change, row[j] + 1, row[j - 1] + 1});
    }
  }
  return row[b.size()];
}

struct Line {
  std::size_t number = 0;
  std::string text;     // without the comment
  std::string comment;  // with its #
};

// The command, then the comment.
inline std::string text_of(const Line& line) {
  const bool has_both = !line.text.empty() && !line.comment.empty();
  return line.text + (has_both ? "  " : "") + line.comment;
}

inline std::vector<Line> read_scene(std::istream& in) {
  const auto trimmed = [](std::string text) {
    text.erase(text.find_last_not_of(" \t\r") + 1);
    text.erase(0, std::min(text.find_first_not_of(" \t"), text.size()));
    return text;
  };
  std::vector<Line> lines;
  for (std::string text; std::getline(in, text);) {
    const std::size_t comment = std::min(text.find('#'), text.size());
    lines.push_back(
        {lines.size() + 1, trimmed(text.substr(0, comment)), trimmed(text.substr(comment))});
  }
  return lines;
}

}  // namespace lab

#endif  // SESHAT_LEARN_SCENE_HPP
