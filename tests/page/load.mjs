// load.mjs - loads the scripts of the page that need no browser, as the page does: one after the other.
import { readFileSync } from "node:fs";
import vm from "node:vm";

const folder = new URL("../../include/seshat/add_ons/http/page/", import.meta.url);

export function load(...names) {
  const context = vm.createContext({ console });
  for (const name of names)
    vm.runInContext(readFileSync(new URL(name, folder), "utf8"), context, { filename: name });
  return expression => vm.runInContext(expression, context);
}
