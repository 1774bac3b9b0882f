// One page of the keys with a prefix, kept current by a watch, and the feed of their latest changes.

import { escaped, preview } from "./bytes.js";
import { h, update } from "./dom.js";
import { count, plural, time } from "./format.js";
import { follow, readPrefix } from "./store.js";
import { aspenCommand, badge, button, card, cardTitle, code, empty, keyLink, muted, pager, problem } from "./widgets.js";

const PAGE_MAX_KEYS = 50;
const FEED_MAX_COUNT = 12;

/** Stands in the feed for revisions that no watch reported, such as those while the tab was hidden. */
const GAP = Symbol("gap");

/** A busy prefix is drawn at most this often. */
const DRAW_INTERVAL_MS = 100;

/** How long a changed key is highlighted. */
const FRESH_MS = 1_200;

/** All keys from `start` up to `end`, which is excluded, and null on the last page. */
class Page {
  constructor(start, { kvs, more }) {
    Object.assign(this, { start, kvs, end: more ? `${kvs.at(-1).key}\0` : null });
  }

  apply({ key, kv }) {
    if (key < this.start || (this.end !== null && key >= this.end)) return;
    this.kvs = this.kvs.filter((other) => other.key !== key);
    if (!kv) return;
    const place = this.kvs.findLastIndex((other) => other.key < key) + 1;
    this.kvs.splice(place, 0, { ...kv, freshUntil: Date.now() + FRESH_MS });
    if (this.kvs.length > PAGE_MAX_KEYS) this.end = this.kvs.pop().key;
  }
}

const isFresh = ({ freshUntil }) => freshUntil > Date.now();

export class KeyList {
  view = card();
  feed = card();
  /** The first key of each page up to the current one. */
  #starts = [];
  #changes = [];
  #isPaused = false;
  #isStale = false;
  #prefix; #page; #revision; #selected; #error; #following; #timer; #signal; #onSelect;

  constructor(signal, onSelect) {
    this.#signal = signal;
    this.#onSelect = onSelect;
  }

  open(prefix) {
    this.#prefix = prefix;
    this.#changes = [];
    this.#page = this.#error = null;
    this.#turnTo([prefix]);
    this.#draw();
  }

  mark(key) {
    this.#selected = key;
    this.#draw();
  }

  #turnTo(starts) {
    this.#following?.abort();
    const following = (this.#following = new AbortController());
    const start = starts.at(-1);
    follow({ prefix: this.#prefix }, AbortSignal.any([this.#signal, following.signal]), {
      load: async () => {
        const reply = await readPrefix(this.#prefix, { start, limit: PAGE_MAX_KEYS });
        if (following !== this.#following) return reply.revision;
        if (this.#page && reply.revision > this.#revision && this.#changes[0] !== GAP) this.#changes.unshift(GAP);
        this.#revision = reply.revision;
        if (start !== this.#page?.start) this.view.querySelector("ul")?.scrollTo(0, 0);
        [this.#starts, this.#page, this.#error] = [starts, new Page(start, reply), null];
        this.#isStale = "staleness" in reply;
        if (this.#isPaused) following.abort();
        this.#draw();
        return reply.revision;
      },
      onChanges: (changes) => this.#apply(changes),
      onInterrupted: (error) => {
        this.#error = error;
        this.#draw();
      },
    });
  }

  #apply(changes) {
    if (!changes.length) return;
    this.#revision = changes.at(-1).revision;
    changes.forEach((change) => this.#page.apply(change));
    const newest = changes.slice(-FEED_MAX_COUNT).reverse().map((change) => ({ ...change, at: Date.now() }));
    this.#changes = [...newest, ...this.#changes].slice(0, FEED_MAX_COUNT);
    const isDrained = !this.#page.kvs.length && this.#page.end !== null;
    if (isDrained || this.#isStale) this.#turnTo(this.#starts);
    else this.#drawSoon();
  }

  #togglePause() {
    this.#isPaused = !this.#isPaused;
    if (this.#isPaused) this.#following.abort();
    else this.#turnTo(this.#starts);
    this.#draw();
  }

  #drawSoon() {
    this.#timer ??= setTimeout(() => {
      this.#timer = null;
      this.#draw();
    }, DRAW_INTERVAL_MS);
  }

  #draw() {
    update(this.view, this.#page ? this.#keys() : this.#placeholder());
    const waiting = empty("Changes appear here. Try ", code(aspenCommand("put greeting hello")), " in a terminal.");
    update(this.feed, cardTitle("Latest changes"),
      this.#changes.length ? h("ul", { class: "events" }, this.#changes.map(feedEntry)) : waiting);
    if (this.#page?.kvs.some(isFresh)) this.#drawSoon();
  }

  #placeholder() {
    if (!this.#error) return empty("Loading…");
    return [problem(this.#error), this.#error.status === 403 && empty("Enter a prefix that you have permission to read.")];
  }

  #state() {
    if (this.#isPaused) return badge("Paused");
    if (this.#error) return badge("Not live", "bad");
    return this.#isStale ? badge("May be out of date", "warn") : badge("Live", "good");
  }

  #keys() {
    const [{ kvs, end }, starts] = [this.#page, this.#starts];
    const entry = (kv) => h("li", {}, button(
      [code(escaped(kv.key)), h("code", { class: "muted" }, preview(kv.value))],
      () => this.#onSelect(kv.key),
      { class: isFresh(kv) && "fresh", "aria-current": kv.key === this.#selected && "true" },
    ));
    const toggle = button(this.#isPaused ? "Resume" : "Pause", () => this.#togglePause(), { class: "quiet" });
    return [
      cardTitle(this.#prefix ? code(escaped(this.#prefix)) : "All keys", this.#state(), toggle),
      h("div", {}, this.#error?.status > 0 && problem(this.#error)),
      kvs.length ? h("ul", { class: "keys" }, kvs.map(entry)) : empty("There are no keys here."),
      pager(
        `Page ${count(starts.length)} · ${plural(kvs.length, "key")}`,
        starts.length > 1 && (() => this.#turnTo(starts.slice(0, -1))),
        end !== null && (() => this.#turnTo([...starts, end])),
      ),
    ];
  }
}

const feedEntry = (change) =>
  change === GAP ? h("li", {}, badge("gap"), h("div", {}, muted("Changes may be missing here."))) : changeEntry(change);

const changeEntry = ({ key, kv, revision, at }) =>
  h("li", {},
    kv ? badge("put", "good") : badge("delete", "bad"),
    h("div", {}, kv ? code(escaped(key)) : keyLink(key), kv && h("code", { class: "muted" }, preview(kv.value))),
    h("small", { title: `Revision ${count(revision)}` }, muted(time(at))));
