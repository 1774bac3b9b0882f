// Recognizes JSON, and indents it for reading. Only the white space between tokens changes, because `JSON.stringify`
// would round large numbers, drop duplicate keys and move numeric ones.

import { decode } from "./bytes.js";

/** Longer results are not made. Deep nesting can make the result thousands of times as long as the value. */
const FORMATTED_MAX_BYTES = 4 * 1024 * 1024;

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[-+.\w]+|\S/g;

const opens = (token) => token === "{" || token === "[";
const closes = (token) => token === "}" || token === "]";

/** Why a byte string is no JSON, or null if it is. */
export function jsonMistake(bytes) {
  const text = decode(bytes);
  if (text === null) return "It is not UTF-8.";
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}

/** Whether a byte string is a JSON object or array. A number or a word is more likely plain text. */
export const isJson = (bytes) => opens(bytes.trimStart()[0]) && jsonMistake(bytes) === null;

/** Takes and returns a byte string. A value that is no JSON object or array, or is too long, is returned unchanged. */
export function formatJson(bytes) {
  if (bytes.length > FORMATTED_MAX_BYTES || !isJson(bytes)) return bytes;
  let [formatted, previous, depth] = ["", "", 0];
  for (const token of bytes.match(TOKEN)) {
    if (opens(previous)) depth++;
    if (closes(token)) depth--;
    // An empty object or array stays on one line.
    if (previous === "," || opens(previous) !== closes(token)) formatted += `\n${"  ".repeat(depth)}`;
    formatted += token === ":" ? ": " : token;
    if (formatted.length > FORMATTED_MAX_BYTES) return bytes;
    previous = token;
  }
  return formatted;
}
