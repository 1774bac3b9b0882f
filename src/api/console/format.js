// Formats numbers, sizes, times and authors. Revisions get no separators, so that they can be pasted into a command.

import { escapedText } from "./bytes.js";

const AUTHORS = {
  anonymous: "an anonymous client", node_token: "the node's token", hidden: "someone else",
  program: "the program that embeds the node", restore: "a restore", expiry: "a lease's expiry",
};

export const count = (number) => number.toLocaleString("en");

export const plural = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

export const rounded = (number) => number.toLocaleString("en", { maximumFractionDigits: decimals(number) });

function decimals(number) {
  if (number < 1) return 2;
  return number < 100 ? 1 : 0;
}

export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.max(0, units.findLastIndex((_, index) => bytes >= 1024 ** index));
  return `${rounded(bytes / 1024 ** power)} ${units[power]}`;
}

export function duration(seconds) {
  if (seconds < 120) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 2 * 3600) return `${Math.round(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.round(seconds / 3600)} h`;
  return `${count(Math.round(seconds / 86400))} days`;
}

export const time = (ms) => new Date(ms).toLocaleTimeString();

export const dateTime = (ms) => new Date(ms).toLocaleString([], { dateStyle: "medium", timeStyle: "medium" });

/** A member's ID, and its name if it has one. */
export const named = ({ node_id, name }) => (name ? `${node_id} (${escapedText(name)})` : `${node_id}`);

export const listed = (items) => new Intl.ListFormat("en").format(items);

/** Lease ids are hexadecimal, as in `aspen lease` and `etcdctl`. */
export const leaseId = (id) => BigInt(id).toString(16);

/** Turns a name such as `no_leader` into words. */
export const words = (name) => name.replaceAll("_", " ");

/** Takes `{kind, name}`, or undefined if the cluster does not know the author. */
export const authorName = ({ kind, name } = { kind: "unknown" }) =>
  (name ? `${words(kind)} ${escapedText(name)}` : (AUTHORS[kind] ?? words(kind)));

/** Both ends are included, as in `aspen undo`. */
export const revisionRange = (first, last) => (first === last ? `${first}` : `${first}..${last}`);

/** The API's messages have neither a capital nor a full stop. */
export const sentence = (text) => text.replace(/^./, (first) => first.toUpperCase()).replace(/\.?$/, ".");
