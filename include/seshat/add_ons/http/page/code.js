// code.js - the functions of raft.hpp that explanations name.
"use strict";

const kWords =
  /\b(if|else|for|while|return|break|const|inline|void|bool|auto|template|class|true|false)\b/g;

// name -> {line, text}, from the element that scripts/build-page fills: "@ name line", then the text.
let functions = null;
function findCode(name) {
  functions ??= Object.fromEntries(
    document
      .getElementById("code")
      .textContent.split(/^@ /m)
      .slice(1)
      .map(part => {
        const [head, ...text] = part.trimEnd().split("\n");
        const [key, line] = head.split(" ");
        return [key, { line: Number(line), text }];
      }),
  );
  return functions[name];
}

function lineMarkup(line, number) {
  const comment = line.indexOf("//");
  const [before, after] = comment < 0 ? [line, ""] : [line.slice(0, comment), line.slice(comment)];
  const words = escaped(before).replace(kWords, "<b>$1</b>");
  return `<span><i>${number}</i>${words}<em>${escaped(after)}</em></span>`;
}

function codeMarkup(name) {
  const code = findCode(name);
  if (!code) return "";
  const title = `raft.hpp, line ${code.line}: <code>${name.replace(/\(.*/, "")}()</code>`;
  const lines = code.text.map((line, i) => lineMarkup(line, code.line + i));
  return tag("details", {}, tag("summary", {}, title), tag("pre", { tabindex: 0 }, lines));
}
